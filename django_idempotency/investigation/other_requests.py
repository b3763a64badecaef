"""Find what else a caller has sent, because a client that makes a new key for its retry pays twice.

A record and its *other requests* make up the caller's *timeline*. The package cannot know whether two requests had the
same purpose, so it lists them, and draws no conclusion.

``_choose`` alone decides what is listed. The query and ``_list_around`` only narrow down its candidates.
"""

import time
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import attrgetter
from urllib.parse import unquote
from uuid import UUID

from django.db.models import Case, F, Value, When, Window
from django.db.models.functions import Greatest, RowNumber
from django.utils.translation import gettext as _

from ..core.fingerprint import PLAIN_SCHEME
from ..core.scope import RUN, WITHOUT_KEY, endpoint_of, is_of_function
from ..models import IdempotencyKey
from ..storage.ages import Keys, claims_in_flight, sealed_keys, span, with_ages
from ..storage.callers import beginning_with
from ..urls.discovery.endpoints import find_webhook_endpoints
from .deadlines import read_in_time
from .display import describe_caller
from .outcomes import ERRORS, has_no_answer

_NEAREST = 10
_NEAREST_OF_A_KIND = 5
_CANDIDATES = _NEAREST + 3 * _NEAREST_OF_A_KIND + 1  # One more than can be listed, which shows that there are more.
_BY_TIME = attrgetter("claimed_at")


@dataclass
class OtherRequests:
    records: list[IdempotencyKey] = field(default_factory=list)
    """In the order of time."""
    has_more: bool = False
    """Whether more were found than are listed."""
    is_cut_short: bool = False
    """Whether the time ran out, so that sealed records may be missing."""
    has_list: bool = True
    """False if no client has chosen the key, as for a webhook. Nothing is searched then."""


def find_others(record: IdempotencyKey, seconds: float) -> OtherRequests:
    """Search the record's database, and its sealed records for at most so many seconds."""
    if not _has_list(record, find_webhook_endpoints()):
        return OtherRequests(has_list=False)
    # The claims are few, so they need no deadline. They come first, so that one which is sealed meanwhile is not lost.
    claims = list(_select_candidates(record, claims_in_flight(record.database)))
    sealed = read_in_time(_select_candidates(record, sealed_keys(record.database)), time.monotonic() + seconds)
    others = _choose(record, [*claims, *(sealed or ())])
    others.is_cut_short = sealed is None
    return others


def match_others(records: list[IdempotencyKey]) -> dict[UUID, OtherRequests]:
    """Return for the id of each record its other requests among these, which are of one database."""
    webhooks = find_webhook_endpoints()
    others = {record.pk: OtherRequests(has_list=False) for record in records}
    with_list = [record for record in sorted(records, key=_BY_TIME) if _has_list(record, webhooks)]
    by_caller, by_content, by_scope, unanswered = (defaultdict[object, list[IdempotencyKey]](list) for _ in range(4))
    for record in with_list:
        by_caller[_find_owner(record)].append(record)
        by_content[_identify_content(record)].append(record)
        by_scope[record.scope].append(record)
        if has_no_answer(record):
            unanswered[_find_owner(record)].append(record)
    for record in with_list:  # A partner can have very many records, so not each is compared with each.
        owner = _find_owner(record)
        candidates = _list_around(record, by_caller[owner], _CANDIDATES)
        for kind in (by_content[_identify_content(record)], unanswered[owner], by_scope[record.scope]):
            candidates += _list_around(record, kind, _NEAREST_OF_A_KIND)
        others[record.pk] = _choose(record, candidates)
    return others


def _list_around(record: IdempotencyKey, by_time: list[IdempotencyKey], number: int) -> list[IdempotencyKey]:
    middle = bisect_left(by_time, record.claimed_at, key=_BY_TIME)
    return by_time[max(middle - number, 0) : middle + number + 1]


def find_repeated(records: Iterable[IdempotencyKey]) -> list[IdempotencyKey]:
    """Return those of the records that are equal to another of them, however far apart they are."""
    webhooks = find_webhook_endpoints()
    by_content = defaultdict(list)
    for record in records:
        if _has_list(record, webhooks):
            by_content[_identify_content(record)].append(record)
    return [record for equal in by_content.values() if len(equal) > 1 for record in equal]


def list_marks(other: IdempotencyKey, *, is_repeated: bool) -> list[str]:
    """Return what a list says about a request besides its outcome."""
    marks = [_("no answer")] if has_no_answer(other) else []
    return [*marks, _("the same content")] if is_repeated else marks


def is_equal(record: IdempotencyKey, other: IdempotencyKey) -> bool:
    return _identify_content(record) == _identify_content(other)


def _identify_content(record: IdempotencyKey) -> tuple[str, str, bytes]:
    """Return what equal requests have in common. A converted record has no real fingerprint, and equals only itself."""
    content = record.fingerprint if record.fingerprint_scheme >= PLAIN_SCHEME else record.pk.bytes
    return record.database, record.scope, bytes(content)


def _choose(record: IdempotencyKey, candidates: Iterable[IdempotencyKey]) -> OtherRequests:
    """Keep the nearest in time, and also the nearest that are equal, have no answer, or are of the same endpoint."""
    distinct = {other.pk: other for other in candidates if other.pk != record.pk}
    nearest = sorted(distinct.values(), key=lambda other: (abs(other.claimed_at - record.claimed_at), other.pk))
    equal = [other for other in nearest if is_equal(record, other)]
    unanswered = [other for other in nearest if has_no_answer(other)]
    of_endpoint = [other for other in nearest if other.scope == record.scope]
    chosen = set(nearest[:_NEAREST])
    for kind in (equal, unanswered, of_endpoint):
        chosen.update(kind[:_NEAREST_OF_A_KIND])
    return OtherRequests(sorted(chosen, key=attrgetter("claimed_at", "pk")), has_more=len(nearest) > len(chosen))


def _select_candidates(record: IdempotencyKey, records: Keys) -> Keys:
    """Return the nearest of each kind. One query finds them all, because without the index it reads the whole table."""
    others = records.filter(beginning_with(_find_owner(record)))
    others = others.exclude(pk=record.pk).exclude(scope__endswith=f":{RUN}")
    likeness = Case(
        When(scope=record.scope, fingerprint=bytes(record.fingerprint), then=2),
        When(scope=record.scope, then=1),
        default=0,
    )
    is_answered = Case(When(response_status__lt=ERRORS, then=1), default=0)
    received = Value(record.claimed_at)
    gap = Greatest(span(F("claimed_at"), received), span(received, F("claimed_at")))
    place = Window(RowNumber(), partition_by=[likeness, is_answered], order_by=gap)
    placed = with_ages(others).defer(None).defer("response_body").annotate(place=place)
    return placed.filter(place__lte=_CANDIDATES)


def _find_owner(record: IdempotencyKey) -> str:
    """Return how the scopes of the other requests begin. A scope that all callers share stays at its endpoint."""
    return record.scope.removesuffix(endpoint_of(record.scope)) if describe_caller(record) else record.scope


def _has_list(record: IdempotencyKey, webhooks: set[str]) -> bool:
    """Return whether a client has chosen the key, and so may have chosen another one for its retry."""
    is_webhook = unquote(endpoint_of(record.scope)) in webhooks
    return not (is_of_function(record.scope) or record.scope.startswith(f"{WITHOUT_KEY} ") or is_webhook)
