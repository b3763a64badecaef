"""Signs of broken clients, by the thresholds of format 1."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum

from django_idempotency.conf import current
from django_idempotency.core.deprecation import warn
from django_idempotency.monitoring.broken_clients import find_signs
from django_idempotency.monitoring.history import totals

__all__ = ["Signature", "signatures"]

warn("django_idempotency.numbers.signatures", "manage.py idempotency status --json and the alerts for Prometheus")


class Kind(str, Enum):
    MINTED = "minted"
    NEVER_REPLAYED = "never_replayed"
    REUSED = "reused"
    LATE = "late"


@dataclass(frozen=True)
class Signature:
    """One kind of broken client on one endpoint."""

    kind: Kind
    route: str
    cases: int
    of: int
    seen: str
    advice: str


def signatures(alias: str) -> list[Signature]:
    """Return the signs in the records of ``alias`` and, if it has the counts, in those of a day."""
    found = [
        Signature(Kind.MINTED, each.endpoint, each.repeats, each.records, each.observation, each.advice)
        for each in find_signs(alias)
    ]
    if alias == current().DATABASES[0]:
        for endpoint, counts in totals(since=timedelta(days=1)).items():
            found += _in_counts(endpoint, Counter(counts))
    return found


def _in_counts(endpoint: str, counts: Counter[str]) -> Iterator[Signature]:
    keyed = sum(counts[each] for each in ("new", "takeover", "replayed", "conflict", "mismatch", "late", "unavailable"))

    def sign(kind: Kind, cases: int, seen: str, advice: str) -> Signature:
        return Signature(kind, endpoint, cases, keyed, f"{cases} of {keyed} requests in a day {seen}", advice)

    if (told := counts["conflict"] + counts["unavailable"]) >= 50 and not counts["replayed"]:
        yield sign(Kind.NEVER_REPLAYED, told, "were told to retry, and none was replayed", "Retry with the same key.")
    if counts["mismatch"] >= max(20, keyed / 10):
        yield sign(Kind.REUSED, counts["mismatch"], "had the key of another one", "Make one key for each intent.")
    if counts["late"] or counts["nearly_late"] >= 5:
        late = counts["late"] + counts["nearly_late"]
        yield sign(Kind.LATE, late, "came late, or nearly so", "Raise the retention, or set refuse_late.")
