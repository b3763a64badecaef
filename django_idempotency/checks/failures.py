"""Notice work that keeps failing, by its results. So the cause need not be one that another check knows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from datetime import timedelta

from django.core.checks import CheckMessage
from django.db.models import Q

from ..core.request_outcomes import RequestOutcome
from ..core.wording import number_of
from ..monitoring import history
from ..storage.ages import claims_in_flight, needs_review
from .ids import found

# One failure is what retries are for, and a deployment can cause a second one.
_REPEATEDLY = 3
_FAILED_SHARE = 0.1
# A view also releases its key when it refuses wrong input. So releases count only if hardly any run succeeds.
_MANY_RELEASED, _RELEASED_SHARE = 5, 0.9
# The short period shows an outage of a busy endpoint soon, and the long one shows slow work that fails.
_PERIODS = {"hour": timedelta(hours=1), "five minutes": timedelta(minutes=5)}

_RUNS = (RequestOutcome.NEW, RequestOutcome.TAKEOVER)
_FAILURES = (RequestOutcome.UNAVAILABLE, RequestOutcome.FENCED, RequestOutcome.HELD)


def failing_keys(alias: str) -> Iterator[CheckMessage]:
    # A request has failed before the first sweep.
    repeated = Q(attempts__gte=_REPEATEDLY) | Q(sweeps__gte=_REPEATEDLY - 1)
    claims = claims_in_flight(alias).filter(repeated).exclude(needs_review())
    if oldest := claims.order_by("claimed_at").values_list("pk", flat=True).first():
        yield found(
            "W070",
            f"{number_of(claims.count(), 'key')} on {alias!r} failed repeatedly. The oldest: {oldest}.",
            f"manage.py idempotency show {oldest} says why, and what is done already, such as a charge. Mend the "
            "cause, and a retry or a sweeper finishes the rest.",
        )


def failing_endpoints() -> Iterator[CheckMessage]:
    messages = {
        endpoint: f"{endpoint} keeps failing. In the last {period}, {failures}."
        for period, duration in _PERIODS.items()
        for endpoint, counts in history.totals(since=duration).items()
        if (failures := _describe_failures(Counter(counts)))
    }
    for message in messages.values():
        yield found("W071", message, "The loggers django_idempotency and django.request, or the worker, say why.")


def _describe_failures(counts: Counter[str]) -> str | None:
    """Return None if the failures are few."""
    runs, failed = (sum(counts[each.value] for each in outcomes) for outcomes in (_RUNS, _FAILURES))
    if failed >= max(_REPEATEDLY, _FAILED_SHARE * runs):
        return f"{failed} attempts ended in 503 or lost their lease, and {number_of(runs, 'run')} began"
    released = counts[RequestOutcome.RELEASED.value]
    if runs and released >= max(_MANY_RELEASED, _RELEASED_SHARE * runs):
        return f"{released} of {number_of(runs, 'run')} ended in an error and were rolled back"
    return None
