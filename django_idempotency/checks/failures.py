"""Notice work that keeps failing, by its results. So the cause need not be one that another check knows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from datetime import timedelta

from django.core.checks import CheckMessage
from django.db import Error as DatabaseFailure
from django.db.models import Q

from ..conf import current
from ..core.request_outcomes import RequestOutcome
from ..core.wording import number_of
from ..monitoring import history
from ..storage.ages import needs_review, unfinished_keys
from ..transactions.state import time_limit
from .ids import build_message

# One failure is what retries are for, and a deployment can cause a second one.
_REPEATEDLY = 3
_FAILED_SHARE = 0.1
# A view also releases its key when it refuses wrong input. So releases count only if hardly any run succeeds.
_MANY_RELEASED = 5
_RELEASED_SHARE = 0.9
# So many runs in a row would hardly succeed if that share still failed.
_RUNS_TO_RECOVER = 30

_RUNS = (RequestOutcome.NEW, RequestOutcome.TAKEOVER)
_FAILURES = (RequestOutcome.UNAVAILABLE, RequestOutcome.FENCED, RequestOutcome.HELD)


def has_failed_repeatedly() -> Q:
    # A request has failed before the first sweep.
    repeated = Q(attempts__gte=_REPEATEDLY) | Q(sweeps__gte=_REPEATEDLY - 1)
    return repeated & ~needs_review()


def report_failing_keys(alias: str, number: int) -> Iterator[CheckMessage]:
    claims = unfinished_keys(alias).filter(has_failed_repeatedly())
    oldest = claims.order_by("claimed_at").values_list("pk", flat=True).first()
    if oldest:
        yield build_message(
            "W070",
            f"{number_of(number, 'key')} on {alias!r} failed repeatedly. The oldest: {oldest}.",
            f"manage.py idempotency show {oldest} says why, and what is done already, such as a charge. Fix the "
            "cause, and a retry or a sweeper finishes the rest.",
        )


def check_failing_endpoints() -> Iterator[CheckMessage]:
    # The short period shows an outage of a busy endpoint soon, and the long one shows slow work that fails.
    latest = history.totals(since=timedelta(minutes=5))
    for endpoint, counts in history.totals(since=timedelta(hours=1)).items():
        failures = _describe_lasting_failures(endpoint, Counter(counts), Counter(latest.get(endpoint, {})))
        if failures:
            hint = "The loggers django_idempotency and django.request, or the worker, say why."
            yield build_message("W071", f"{endpoint} keeps failing. {failures}", hint)


def _describe_lasting_failures(endpoint: str, hour: Counter[str], latest: Counter[str]) -> str | None:
    """Return None if the failures are few, or over."""
    has_many_failures = _describe_failures(hour) or _describe_failures(latest)
    if not has_many_failures or _has_recovered(latest):
        return None
    held = RequestOutcome.HELD.value
    if hour[held] and not _may_have_held_keys(endpoint):
        hour[held] = latest[held] = 0  # All of them have finished since.
    for period, counts in (("five minutes", latest), ("hour", hour)):
        failures = _describe_failures(counts)
        if failures:
            return f"In the last {period}, {failures}."
    return None


def _has_recovered(latest: Counter[str]) -> bool:
    runs = sum(latest[each.value] for each in _RUNS) - latest[RequestOutcome.RELEASED.value]
    has_failed = any(latest[each.value] for each in _FAILURES)
    return runs >= _RUNS_TO_RECOVER and not has_failed and not _describe_failures(latest)


def _may_have_held_keys(endpoint: str) -> bool:
    for alias in current().DATABASES:
        keys = unfinished_keys(alias).alias(endpoint=history.endpoint_of_scope())
        try:
            with time_limit(alias):
                if keys.filter(endpoint=endpoint, held_reason__isnull=False).exists():
                    return True
        except DatabaseFailure:
            return True  # The checks of that database say why.
    return False


def _describe_failures(counts: Counter[str]) -> str | None:
    """Return None if the failures are few."""
    runs = sum(counts[each.value] for each in _RUNS)
    failed = sum(counts[each.value] for each in _FAILURES)
    if failed >= max(_REPEATEDLY, _FAILED_SHARE * runs):
        return f"{failed} attempts ended in 503 or lost their lease, and {number_of(runs, 'run')} began"
    released = counts[RequestOutcome.RELEASED.value]
    if runs and released >= max(_MANY_RELEASED, _RELEASED_SHARE * runs):
        return f"{released} of {number_of(runs, 'run')} ended in an error and were rolled back"
    return None
