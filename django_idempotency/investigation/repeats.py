"""Find what else a caller has sent to an endpoint: a client that makes a new key for its retry pays twice.

The *repeats* of a record are the records that may be such a retry. One kind has an equal fingerprint. The other kind
differs, for example by a new card token, but was sent close in time and was not refused. Only the record of an
operation has that kind: elsewhere, two different requests in a row are ordinary, such as those for two parcels.

``_is_repeat`` alone decides. The query and ``_list_around`` only narrow down the candidates that it is asked about.
"""

import time
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import timedelta
from operator import attrgetter
from urllib.parse import unquote
from uuid import UUID

from django.db.models import Case, F, Q, Value, When
from django.db.models.functions import Greatest

from ..core.fingerprint import PLAIN_SCHEME
from ..core.scope import WITHOUT_KEY, endpoint_of, is_of_function
from ..core.states import State
from ..models import IdempotencyKey
from ..storage.ages import Keys, claims_in_flight, span, with_ages
from ..urls.discovery.endpoints import find_webhook_endpoints
from .deadlines import read_in_time

CLOSE = timedelta(minutes=30)
"""Long enough for a customer who waits for a page, gives up, and fetches another card."""

_MOST = 10  # A device may send the same request all day.
_REFUSALS = range(400, 500)
_BY_TIME = attrgetter("claimed_at")


@dataclass
class Repeats:
    """The other records of a caller at an endpoint that are equal to one record, or close to it in time."""

    records: list[IdempotencyKey] = field(default_factory=list)
    is_searched: bool = False
    """False if the record is of a kind that has no repeats."""
    is_cut_short: bool = False
    """Whether the time ran out, so that there may be more."""


def find_repeats(record: IdempotencyKey, seconds: float) -> Repeats:
    """Search all records of the same database, for at most so many seconds."""
    if not _can_have_repeats(record, find_webhook_endpoints()):
        return Repeats()
    deadline = time.monotonic() + seconds  # Only now, because a worker's first look at the views imports modules.
    sealed = IdempotencyKey.objects.using(record.database).filter(state=State.SEALED)
    # The claims by themselves, because they are few, and so are found even if the time runs out. And first, because
    # one that is sealed meanwhile is then found among the others.
    found: list[IdempotencyKey] = []
    for records in (claims_in_flight(record.database), sealed):
        more = read_in_time(_select_candidates(record, records), deadline)
        if more is None:
            return Repeats(_choose(record, found), is_searched=True, is_cut_short=True)
        found += more
    return Repeats(_choose(record, found), is_searched=True)


def match_repeats(records: Iterable[IdempotencyKey]) -> dict[UUID, list[IdempotencyKey]]:
    """Return for the id of each record its repeats among these."""
    webhooks = find_webhook_endpoints()
    by_scope = defaultdict(list)
    for record in sorted(records, key=_BY_TIME):
        if _can_have_repeats(record, webhooks):
            by_scope[record.database, record.scope].append(record)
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


def _list_around(record: IdempotencyKey, by_time: list[IdempotencyKey]) -> list[IdempotencyKey]:
    middle = bisect_left(by_time, record.claimed_at, key=_BY_TIME)
    return by_time[max(middle - _MOST, 0) : middle + _MOST + 1]


def is_equal(record: IdempotencyKey, other: IdempotencyKey) -> bool:
    return bytes(record.fingerprint) == bytes(other.fingerprint)


def may_have_run(record: IdempotencyKey) -> bool:
    """After a refusal, a client is right to make a new key, and nothing needs a refund."""
    return record.response_status not in _REFUSALS


def may_be_double(record: IdempotencyKey, repeats: Iterable[IdempotencyKey]) -> bool:
    """Return whether the same request may have run under two keys."""
    return may_have_run(record) and any(is_equal(record, other) and may_have_run(other) for other in repeats)


def _is_repeat(record: IdempotencyKey, other: IdempotencyKey) -> bool:
    if other.pk == record.pk:
        return False
    is_close = record.operation is not None and abs(other.claimed_at - record.claimed_at) <= CLOSE
    return is_equal(record, other) or (is_close and may_have_run(other))


def _choose(record: IdempotencyKey, candidates: Iterable[IdempotencyKey]) -> list[IdempotencyKey]:
    """Return the repeats, in the order of time. Of too many, keep the equal ones first, and then the nearest."""

    def rank(other: IdempotencyKey) -> tuple[bool, timedelta]:
        return not is_equal(record, other), abs(other.claimed_at - record.claimed_at)

    repeats = {other.pk: other for other in candidates if _is_repeat(record, other)}
    return sorted(sorted(repeats.values(), key=rank)[:_MOST], key=_BY_TIME)


def _select_candidates(record: IdempotencyKey, records: Keys) -> Keys:
    """Return the few that ``_choose`` would rank first. It cannot be given all, since a partner can have millions."""
    equal = Q(fingerprint=bytes(record.fingerprint))
    wanted = equal if record.operation is None else equal | ~Q(response_status__range=(_REFUSALS[0], _REFUSALS[-1]))
    others = records.filter(wanted, scope=record.scope).exclude(pk=record.pk)
    received = Value(record.claimed_at)
    gap = Greatest(span(F("claimed_at"), received), span(received, F("claimed_at")))
    return with_ages(others).order_by(Case(When(equal, then=0), default=1), gap)[:_MOST]


def _can_have_repeats(record: IdempotencyKey, webhooks: set[str]) -> bool:
    """Return whether a client chose the key, and an equal fingerprint means an equal request."""
    has_no_key = record.scope.startswith(f"{WITHOUT_KEY} ")
    is_webhook = unquote(endpoint_of(record.scope)) in webhooks
    is_converted = record.fingerprint_scheme < PLAIN_SCHEME
    return not (is_of_function(record.scope) or has_no_key or is_webhook or is_converted)
