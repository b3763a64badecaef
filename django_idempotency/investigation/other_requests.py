"""Find what else a caller has sent, because a client that makes a new key for its retry pays twice.

The *other requests* of a record are those of its caller that are close in time at any endpoint, and those of any time
at its own endpoint that are equal or have no answer. The package cannot know whether two requests had the same purpose,
so it marks only facts.

``_belongs`` alone decides what is listed. The query and ``_list_around`` only narrow down its candidates.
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

from django.db.models import Case, Count, F, Q, Value, When, Window
from django.db.models.functions import Greatest
from django.utils.translation import gettext as _

from ..core.fingerprint import PLAIN_SCHEME
from ..core.scope import RUN, WITHOUT_KEY, endpoint_of, is_of_function
from ..core.states import State
from ..models import IdempotencyKey
from ..storage.ages import Keys, claims_in_flight, span, with_ages
from ..storage.callers import beginning_with
from ..urls.discovery.endpoints import find_webhook_endpoints
from .deadlines import read_in_time
from .display import describe_caller
from .outcomes import ERRORS, REFUSALS, has_no_answer, was_refused

CLOSE = timedelta(minutes=30)
"""Long enough for a customer who waits for a page, gives up, and fetches another card."""

_MOST = 10  # A device may send the same request all day.
_CANDIDATES = 100  # More than are listed, because a query cannot read the encrypted note that a form was declined.
_BY_TIME = attrgetter("claimed_at")


@dataclass
class OtherRequests:
    records: list[IdempotencyKey] = field(default_factory=list)
    close: int | None = None
    """How many are close in time, listed or not. None if they were not counted."""
    is_cut_short: bool = False
    """Whether the time ran out, so that there may be more."""


def find_others(record: IdempotencyKey, seconds: float) -> OtherRequests:
    """Search the record's database, for at most so many seconds."""
    if not _has_list(record, find_webhook_endpoints()):
        return OtherRequests()
    deadline = time.monotonic() + seconds  # Only now, because a worker's first look at the views imports modules.
    sealed = IdempotencyKey.objects.using(record.database).filter(state=State.SEALED)
    # The claims by themselves, because they are few, and so are found even if the time runs out. And first, because
    # one that is sealed meanwhile is then found among the others.
    found: list[IdempotencyKey] = []
    close = 0
    for records in (claims_in_flight(record.database), sealed):
        more = read_in_time(_select_candidates(record, records), deadline)
        if more is None:
            return OtherRequests(_choose(record, found), is_cut_short=True)
        found += more
        close += vars(more[0])["close"] if more else 0
    return OtherRequests(_choose(record, found), close)


def match_others(records: Iterable[IdempotencyKey]) -> defaultdict[UUID, list[IdempotencyKey]]:
    """Return for the id of each record its other requests among these."""
    webhooks = find_webhook_endpoints()
    by_caller, by_content, unanswered = defaultdict(list), defaultdict(list), defaultdict(list)
    with_list = [record for record in sorted(records, key=_BY_TIME) if _has_list(record, webhooks)]
    for record in with_list:
        by_caller[_find_owner(record)].append(record)
        by_content[bytes(record.fingerprint)].append(record)
        if has_no_answer(record):
            unanswered[record.scope].append(record)
    others = defaultdict(list)
    for record in with_list:  # A partner can have very many records, so not each is compared with each.
        groups = (by_caller[_find_owner(record)], by_content[bytes(record.fingerprint)], unanswered[record.scope])
        others[record.pk] = _choose(record, [other for group in groups for other in _list_around(record, group)])
    return others


def _list_around(record: IdempotencyKey, by_time: list[IdempotencyKey]) -> list[IdempotencyKey]:
    middle = bisect_left(by_time, record.claimed_at, key=_BY_TIME)
    return by_time[max(middle - _MOST, 0) : middle + _MOST + 1]


def list_marks(record: IdempotencyKey, other: IdempotencyKey) -> list[str]:
    """Return the facts about ``other`` that support must know before it answers a customer about ``record``."""
    marks = []
    if has_same_content(record, other):
        marks.append(_("the same content under another key"))
    if has_no_answer(other):
        marks.append(_("no answer"))
    if was_refused(record) and not was_refused(other):
        if other.claimed_at > record.claimed_at:
            marks.append(_("a later request that was not refused"))
        elif other.scope == record.scope:  # A bank may decline a payment because the same one has just gone through.
            marks.append(_("an earlier request of this kind that was not refused"))
    return marks


def has_same_content(record: IdempotencyKey, other: IdempotencyKey) -> bool:
    """Return whether both keys may have run the same request. After a refusal, a client is right to make a new key."""
    has_other_key = other.key != record.key  # A released copy has the key of its retry.
    return has_other_key and is_equal(record, other) and not was_refused(record) and not was_refused(other)


def is_equal(record: IdempotencyKey, other: IdempotencyKey) -> bool:
    is_comparable = record.scope == other.scope and record.fingerprint_scheme >= PLAIN_SCHEME
    return is_comparable and bytes(record.fingerprint) == bytes(other.fingerprint)


def _belongs(record: IdempotencyKey, other: IdempotencyKey) -> bool:
    if other.pk == record.pk or other.database != record.database:
        return False
    is_close = abs(other.claimed_at - record.claimed_at) <= CLOSE
    return is_close or is_equal(record, other) or (other.scope == record.scope and has_no_answer(other))


def _choose(record: IdempotencyKey, candidates: Iterable[IdempotencyKey]) -> list[IdempotencyKey]:
    """Return the other requests in the order of time. Of too many, keep those with a mark, and then the nearest."""

    def rank(other: IdempotencyKey) -> tuple[bool, bool, timedelta]:
        gap = abs(other.claimed_at - record.claimed_at)
        return not has_same_content(record, other), not list_marks(record, other), gap

    others = {other.pk: other for other in candidates if _belongs(record, other)}
    return sorted(sorted(others.values(), key=rank)[:_MOST], key=_BY_TIME)


def _select_candidates(record: IdempotencyKey, records: Keys) -> Keys:
    """Return those that ``_choose`` would rank first. It cannot be given all, since a partner can have millions."""
    close = Q(claimed_at__range=(record.claimed_at - CLOSE, record.claimed_at + CLOSE))
    equal = Q(scope=record.scope, fingerprint=bytes(record.fingerprint))
    no_answer = Q(response_status=None) | Q(response_status__gte=ERRORS)
    wanted = close | equal | (Q(scope=record.scope) & no_answer)
    others = records.filter(beginning_with(_find_owner(record)), wanted)
    others = others.exclude(pk=record.pk).exclude(scope__endswith=f":{RUN}")
    received = Value(record.claimed_at)
    rank = Case(
        When(response_status__range=(REFUSALS[0], REFUSALS[-1]), then=4),
        When(equal, then=0),
        When(no_answer, then=1),
        When(Q(claimed_at__gt=received) | Q(scope=record.scope), then=2 if was_refused(record) else 3),
        default=3,
    )
    gap = Greatest(span(F("claimed_at"), received), span(received, F("claimed_at")))
    counted = with_ages(others).annotate(close=Window(Count("pk", filter=close)))
    return counted.defer(None).defer("response_body").order_by(rank, gap)[:_CANDIDATES]


def _find_owner(record: IdempotencyKey) -> str:
    """Return how the scopes of the other requests begin. A scope that all callers share stays at its endpoint."""
    return record.scope.removesuffix(endpoint_of(record.scope)) if describe_caller(record) else record.scope


def _has_list(record: IdempotencyKey, webhooks: set[str]) -> bool:
    """Return whether a client has chosen the key, and so may have chosen another one for its retry."""
    is_webhook = unquote(endpoint_of(record.scope)) in webhooks
    return not (is_of_function(record.scope) or record.scope.startswith(f"{WITHOUT_KEY} ") or is_webhook)
