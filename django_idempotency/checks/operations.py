"""Checks of the declared operations. Their modules are imported, and nothing is called."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured

from ..conf import current
from ..core.wording import spell_duration
from ..operations.definitions import CallOptions, Definition
from ..operations.discovery import load_operations
from .ids import build_message


def check_definitions() -> Iterator[CheckMessage]:
    for definition in load_operations().values():
        try:
            policy = current().resolve(definition.policy)
        except ImproperlyConfigured as error:
            yield build_message("E021", str(error), "Correct the operation, or the setting.", definition.name)
            continue
        for system, options in definition.systems.items():
            yield from _check_system(definition, system, options)
        pause = definition.time_for_sweeper  # Not the lease: nobody else can finish the operation before it ends.
        if policy.longest_pause < pause.total_seconds():
            yield build_message(
                "W061",
                f"While the outcome of {definition.name!r} is unknown, a client may be told to wait for "
                f"{spell_duration(pause)} after the lease (stale_after and a minute). That is more than half of the "
                f"retention of {spell_duration(policy.retention)}. If another process finishes the operation "
                "meanwhile, and its record expires before the retry, the operation runs again.",
                f"{_advise_retention(2 * pause)} Or lower stale_after.",
                definition.name,
            )


def _check_system(definition: Definition, system: str | None, options: CallOptions) -> Iterator[CheckMessage]:
    cap = current().RENEWAL_CAP
    policy = current().resolve(definition.policy)
    to = f" to {system!r}" if system else ""
    if options.timeout >= cap:
        yield build_message(
            "W040",
            f"A call of {definition.name!r}{to} may take {spell_duration(options.timeout)}, and its lease is "
            f"renewed for {spell_duration(cap)} (RENEWAL_CAP). After that, another process may send the call again "
            "while it still runs.",
            "Lower its call_timeout, or raise IDEMPOTENCY['RENEWAL_CAP'].",
            definition.name,
        )
    soonest = policy.lease + definition.time_for_sweeper
    if not definition.needs_person(options) and soonest >= options.last_resend:
        yield build_message(
            "W041",
            f"If a call of {definition.name!r}{to} has no answer, a sweeper takes it over after about "
            f"{spell_duration(soonest)} (lease, stale_after and a minute). It needs review after "
            f"{spell_duration(options.last_resend)} (three quarters of downstream_retention), so sweepers will resolve "
            "hardly any.",
            "Raise downstream_retention if the other system remembers its keys for longer. Otherwise lower lease "
            "and stale_after.",
            definition.name,
        )
    if options.takes_keys and policy.retention < options.retention:
        yield build_message(
            "W044",
            f"Records of {definition.name!r} are kept for {spell_duration(policy.retention)}, and the other system "
            f"remembers its keys for {spell_duration(options.retention)}. If a client uses a key again in between, the "
            "operation gets the first result of the other system, perhaps for another amount.",
            _advise_retention(options.retention),
            definition.name,
        )


def _advise_retention(needed: timedelta) -> str:
    advice = f"Raise the retention of the operation to {spell_duration(needed)}"
    if needed > current().MAX_RETENTION:
        return f"{advice}, and IDEMPOTENCY['MAX_RETENTION'] too. Then run manage.py idempotency partitions."
    return f"{advice}."
