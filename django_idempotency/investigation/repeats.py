"""Find what else a caller has sent to an endpoint: a client that makes a new key for its retry pays twice.

The *repeats* of a record are the records that may be such a retry. One kind has an equal fingerprint. The other kind
differs, for example by a new card token, but was sent close in time and was not refused. Only the record of an
operation has that kind: elsewhere, two different requests in a row are ordinary, such as those for two parcels.
"""

import time
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any
from urllib.parse import unquote
from uuid import UUID

from django.db.models import Case, F, Q, QuerySet, Value, When
from django.db.models.functions import Greatest

from ..core.fingerprint import PLAIN_SCHEME
from ..core.scope import WITHOUT_KEY, endpoint_of
from ..core.states import State
from ..models import IdempotencyKey
from ..storage.ages import claims_in_flight, span, with_ages
from ..urls.discovery.endpoints import find_webhook_endpoints
from .deadlines import read_in_time

CLOSE = timedelta(minutes=30)
"""Long enough for a customer who waits for a page, gives up, and fetches another card."""

_MOST = 10  # A device may send the same request all day.


@dataclass
class Repeats:
    """The other records of a caller at an endpoint that are equal to one record, or close to it in time."""

    records: list[Any] = field(default_factory=list)
    is_searched: bool = False
    """False if the record is of a kind that has no repeats."""
    is_cut_short: bool = False
    """Whether the time ran out, so that there may be more."""


def find_repeats(record: Any, seconds: float) -> Repeats:
    """Search all records of the same database, for at most so many seconds."""
    if not _is_comparable(record, find_webhook_endpoints()):
        return Repeats()
    deadline = time.monotonic() + seconds  # Only now, because a worker's first look at the views imports modules.
    alias = record._state.db  # noqa: SLF001 - documented
    # The claims by themselves, because they are few, and so are found even if the time runs out. And first, because
    # one that is sealed meanwhile is then found among the others.
    found: list[Any] = []
    for records in (claims_in_flight(alias), IdempotencyKey.objects.using(alias).filter(state=State.SEALED)):
        more = read_in_time(_select(record, records), deadline)
        if more is None:
            return Repeats(_choose(record, found), is_searched=True, is_cut_short=True)
        found += more
    return Repeats(_choose(record, found), is_searched=True)


def match_repeats(records: Iterable[Any]) -> dict[UUID, list[Any]]:
    """Return for the id of each record its repeats among these."""
    webhooks = find_webhook_endpoints()
    by_scope = defaultdict(list)
    for record in sorted(records, key=lambda each: each.claimed_at):
        if _is_comparable(record, webhooks):
            by_scope[record._state.db, record.scope].append(record)  # noqa: SLF001 - documented
    repeats = {}
    for group in by_scope.values():
        by_fingerprint = defaultdict(list)
        for record in group:
            by_fingerprint[bytes(record.fingerprint)].append(record)
        successes = [record for record in group if may_have_run(record)]
        for record in group:  # A partner can have very many records, so not each is compared with each.
            equal = _list_around(record, by_fingerprint[bytes(record.fingerprint)])
            repeats[record.pk] = _choose(record, equal + _list_around(record, successes))
    return repeats


def _list_around(record: Any, by_time: list[Any]) -> list[Any]:
    middle = bisect_left(by_time, record.claimed_at, key=lambda each: each.claimed_at)
    return by_time[max(middle - _MOST, 0) : middle + _MOST + 1]


def is_equal(record: Any, other: Any) -> bool:
    return bytes(record.fingerprint) == bytes(other.fingerprint)


def may_have_run(record: Any) -> bool:
    """After a refusal, a client is right to make a new key, and nothing needs a refund."""
    return record.response_status is None or not 400 <= record.response_status < 500


def may_be_double(record: Any, repeats: Iterable[Any]) -> bool:
    """Return whether the same request may have run under two keys."""
    return may_have_run(record) and any(is_equal(record, other) and may_have_run(other) for other in repeats)


def _choose(record: Any, others: Iterable[Any]) -> list[Any]:
    """Return the equal records and the close successes, in the order of time. Of too many, keep the nearest."""
    chosen = {}
    for other in others:
        is_close = record.operation is not None and abs(other.claimed_at - record.claimed_at) <= CLOSE
        if other.pk != record.pk and (is_equal(record, other) or (is_close and may_have_run(other))):
            chosen[other.pk] = other

    def rank(other: Any) -> tuple[bool, timedelta]:
        return not is_equal(record, other), abs(other.claimed_at - record.claimed_at)

    nearest = sorted(chosen.values(), key=rank)[:_MOST]
    return sorted(nearest, key=lambda other: other.claimed_at)


def _select(record: Any, records: QuerySet[IdempotencyKey]) -> Any:
    """Return those that ``_choose`` would keep, because a partner can have very many."""
    equal = Q(fingerprint=bytes(record.fingerprint))
    is_refused = Q(response_status__range=(400, 499))
    wanted = equal if record.operation is None else equal | ~is_refused
    others = records.filter(wanted, scope=record.scope).exclude(pk=record.pk)
    received = Value(record.claimed_at)
    gap = Greatest(span(F("claimed_at"), received), span(received, F("claimed_at")))
    return with_ages(others).order_by(Case(When(equal, then=0), default=1), gap)[:_MOST]


def _is_comparable(record: Any, webhooks: set[str]) -> bool:
    """Return whether a client chose the record's key, and an equal fingerprint means an equal request.

    That rules out functions (``:RUN``), requests without a key, webhooks, and converted records.
    """
    endpoint = unquote(endpoint_of(record.scope))
    is_of_client = not endpoint.endswith(":RUN") and not record.scope.startswith(f"{WITHOUT_KEY} ")
    return is_of_client and endpoint not in webhooks and record.fingerprint_scheme >= PLAIN_SCHEME
