"""Checks of the declared operations. Their modules are imported, and nothing is called."""

from __future__ import annotations

from collections.abc import Iterator

from django.core.checks import CheckMessage

from ..conf import current
from ..core.wording import in_seconds
from ..recovery.sweeping import load_operations
from .ids import found


def operation_faults() -> Iterator[CheckMessage]:
    for each in load_operations().values():
        cap, policy = current().RENEWAL_CAP, current().resolve(each.policy)
        if each.call_timeout >= cap:
            yield found(
                "W040",
                f"A call of {each.name!r} may take {in_seconds(each.call_timeout)}, and its lease is renewed for "
                f"{in_seconds(cap)} (RENEWAL_CAP). After that, another process may send the call again while it still "
                "runs.",
                "Lower its call_timeout, or raise IDEMPOTENCY['RENEWAL_CAP'].",
                each.name,
            )
        soonest = policy.lease + each.time_for_sweeper
        if not each.needs_person and soonest >= each.last_resend:
            yield found(
                "W041",
                f"If a call of {each.name!r} has no answer, a sweeper takes it over after about {in_seconds(soonest)} "
                "(lease, stale_after and a minute). It needs review after "
                f"{in_seconds(each.last_resend)} (three quarters of downstream_retention), so sweepers will resolve "
                "hardly any.",
                "Raise downstream_retention if the other system remembers its keys for longer. Otherwise lower lease "
                "and stale_after.",
                each.name,
            )
        if each.downstream_takes_keys and policy.retention < each.downstream_retention:
            yield found(
                "W044",
                f"Records of {each.name!r} are kept for {in_seconds(policy.retention)}, and the other system remembers "
                f"its keys for {in_seconds(each.downstream_retention)}. If a client uses a key again in between, the "
                "operation gets the first result of the other system, perhaps for another amount.",
                "Raise the retention of the operation to downstream_retention.",
                each.name,
            )
        pause = each.time_for_sweeper  # Not the lease: nobody else can finish the operation before it ends.
        if policy.longest_pause < pause.total_seconds():
            yield found(
                "W061",
                f"While the outcome of {each.name!r} is unknown, a client may be told to wait for {in_seconds(pause)} "
                "after the lease (stale_after and a minute). That is more than half of the retention of "
                f"{in_seconds(policy.retention)}. If another process finishes the operation meanwhile, and its record "
                "expires before the retry, the operation runs again.",
                f"Raise the retention of the operation to at least {in_seconds(2 * pause)}, or lower stale_after.",
                each.name,
            )
