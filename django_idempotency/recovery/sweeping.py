"""Sweep stale claims: find out what became of each request whose worker is gone.

Each claim is taken over under an owner token of the sweeper's own. That conditional write makes sure that no two
sweepers resolve the same claim.

The ``resolver`` of an operation asks the other system, outside any transaction (``operations.resolving``).
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum
from functools import cache, partial
from math import inf
from uuid import UUID, uuid4

from django.conf import settings
from django.db import Error as DatabaseFailure, connections
from django.urls import get_resolver
from django.utils.module_loading import autodiscover_modules

from ..claims.blocks import refuse_outer_block
from ..claims.claim import current_claim
from ..claims.hold_reasons import NotKnownYet, UnexecutedCall, describe
from ..claims.phased import PhasedClaim
from ..claims.transactions import RequestTransactions
from ..conf import current
from ..core.errors import LeaseLost, LoggableError, NeedsReview, OutcomeUnknown
from ..core.open_calls import time_until_overdue
from ..core.operations import Definition, UnknownCode, registry
from ..core.policy import IdempotencyPolicy
from ..core.request_outcomes import RequestOutcome
from ..core.scope import endpoint_of
from ..core.states import ClaimRow, IdempotencyMode, Record, RecordedResponse
from ..failpoints import hit_failpoint
from ..internals.django import db
from ..monitoring import history
from ..operations.run import run
from ..operations.terms import restore_terms
from ..signals import report
from ..storage import Store, store_for
from ..storage.ages import claims_in_flight
from ..storage.connecting import drop_if_broken, drop_if_read_only, repeat_if_broken
from ..storage.errors import error_class
from ..storage.transaction_state import not_left_open, time_limit
from .view_codecs import find_view_codec

logger = logging.getLogger("django_idempotency")

START_NO_MORE_AFTER = 60.0
"""Seconds after which a sweep leaves the remaining claims to the next one. If another system is down, each of them
waits for a time-out: scheduled sweeps would pile up, and a service would never get to the next database."""

_FIRST_PAUSE = 30.0
_LONGEST_PAUSE = 3600.0

_A_DAY, _AN_HOUR = 30, 8
"""So many sweeps of one claim take about that long, with the pauses between them."""

_MOST_SWEEPS: dict[type, float] = {NotKnownYet: inf, UnknownCode: _AN_HOUR}
"""After so many sweeps, a failure that repeats itself needs review. For other failures, it is a day."""


class SweepOutcome(str, Enum):
    RELEASED = "released"
    """Nothing was saved under the key. It is free."""

    FINISHED = "finished"
    """The operation went on to its end. Its answer is sealed."""

    POSTPONED = "postponed"
    """The outcome is still unknown. A later sweep tries again."""

    NEEDS_REVIEW = "needs_review"
    """Only a person can decide. No sweeper takes the claim over again."""


@dataclass(frozen=True)
class SweptClaim:
    id: UUID
    operation: str | None
    outcome: SweepOutcome
    reason: str = ""
    """Why the claim is postponed or needs review."""
    error: Exception | None = field(default=None, compare=False, repr=False)
    response: RecordedResponse | None = field(default=None, compare=False, repr=False)


def find_stale(alias: str, *, limit: int) -> list[Record]:
    """Return the claims that :func:`sweep` would take over now, the longest expired first."""
    return store_for(alias).stale(limit, stale_after=current().STALE_AFTER.total_seconds())


def sweep(alias: str, *, limit: int) -> Iterator[SweptClaim]:
    """Take over at most ``limit`` stale claims, and yield the result of each as soon as it is known.

    A claim that fails is postponed and does not stop the others.

    :raises ImproperlyConfigured: a transaction is open, which could undo the results.
    """
    load_operations()
    refuse_outer_block(connections[alias])
    drop_if_read_only(connections[alias])
    repeat_if_broken(connections[alias], partial(_require_unlocked, alias))
    _record_history(alias)
    store = store_for(alias)
    # Reported even if nothing is stale: ``status`` has to know that a sweeper runs.
    report(RequestOutcome.SWEEP, alias, using=alias)
    lease, stale_after = current().LEASE.total_seconds(), current().STALE_AFTER.total_seconds()
    for _ in range(limit):
        _reset_connections()
        token = uuid4()
        try:
            record = store.take_stale(token, lease=lease, stale_after=stale_after)
            if record is None:
                return
            hit_failpoint("after_taken")
            swept = sweep_claim(store, record)
        except DatabaseFailure:
            raise
        except Exception as error:
            logger.exception("A record on %r cannot be read or resolved.", alias)
            yield from _hold_unread(store, token, error)
        else:
            yield swept


def _reset_connections() -> None:
    """Do what would happen between two requests. The last operation may have used any database, and any tenant."""
    for connection in connections.all(initialized_only=True):
        if hasattr(connection, "set_schema_to_public"):  # django-tenants
            connection.set_schema_to_public()
        if db.had_errors(connection):
            drop_if_broken(connection)


def _require_unlocked(alias: str) -> None:
    """Leave everything to the next sweep while the table is locked. Sweeps that waited would take all workers."""
    with time_limit(alias):
        claims_in_flight(alias).exists()


def _hold_unread(store: Store, token: UUID, error: Exception) -> Iterator[SweptClaim]:
    reason = (
        f"the record cannot be read or resolved ({describe(error)}): another version of the package may have written "
        "it, or the settings do not fit its operation"
    )
    for claim in claims_in_flight(store.alias).filter(owner_token=token).only("operation", "sweeps"):
        # A deployment may be under way.
        outcome = SweepOutcome.POSTPONED if claim.sweeps < _AN_HOUR else SweepOutcome.NEEDS_REVIEW
        pause = _pause_after(claim.sweeps) if outcome is SweepOutcome.POSTPONED else None
        store.hold(claim.pk, token, reason, sweep_after=pause)
        yield SweptClaim(claim.pk, claim.operation, outcome, reason)


def _record_history(alias: str) -> None:
    if not current().COUNTS:
        return  # the role of this process may have no rights on their tables
    try:
        with not_left_open(connections[alias]):
            history.record_oldest(alias)
            history.delete_old(alias)
            history.coarsen(alias)
    except DatabaseFailure as error:
        # Stale claims matter more than the charts.
        logger.warning("The history on %r could not be updated: %s", alias, error_class(error))
        drop_if_broken(connections[alias])


def sweep_claim(store: Store, record: Record) -> SweptClaim:
    """Find out what became of a claim that this process has taken over."""
    claim, definition = build_claim(store, record), definition_of(record)
    reason, failure = "", None
    try:
        _expect_to_be_killed(store, claim, record, definition)
        outcome = _resolve(claim, record, definition)
    except Exception as error:
        failure = error
        if claim.sealed is None:
            outcome, reason = _hold(claim, record, definition, error), describe(error)
        else:
            logger.exception("%s is finished; what its operation did afterwards failed.", record.id)
            outcome = SweepOutcome.FINISHED
    report_record(RequestOutcome(f"swept_{outcome.value}"), store, record)
    operation = record.progress.operation if record.progress else None
    return SweptClaim(record.id, operation, outcome, reason, failure, claim.sealed)


def _expect_to_be_killed(store: Store, claim: PhasedClaim, record: Record, definition: Definition | None) -> None:
    """Record a reason that stays only if this sweep never ends, such as by its use of memory.

    :raises NeedsReview: the last three sweeps did not end. A person can have it swept again.
    """
    killed = _KILLED.index(record.held_reason) + 1 if record.held_reason in _KILLED else 0
    if killed == len(_KILLED):
        raise NeedsReview("three sweepers in a row were killed at this operation")
    if record.sweeps >= _AN_HOUR:  # Most claims are resolved before, and need no further statement.
        pause = min(_pause_after(record.sweeps), _find_time_left(claim, definition))
        store.hold(record.id, claim.row.owner_token, _KILLED[killed], sweep_after=max(pause, 0.0))


_KILLED = ("the last sweep did not end", "the last two sweeps did not end", "the last three sweeps did not end")


def report_record(outcome: RequestOutcome, store: Store, record: Record) -> None:
    report(outcome, endpoint_of(record.scope), record_id=record.id, using=store.alias)


def _hold(claim: PhasedClaim, record: Record, definition: Definition | None, error: Exception) -> SweepOutcome:
    """Keep the claim in flight, with the reason, and decide whether a later sweep tries again."""
    if isinstance(error, LeaseLost):
        logger.warning("%s was taken over from this sweeper.", record.id)
        return SweepOutcome.POSTPONED
    error = claim.review_if_cut_off(error, record.attempts) or error
    unexpected = None if isinstance(error, LoggableError | OutcomeUnknown) else error
    if isinstance(claim.doubt, UnexecutedCall) and not isinstance(error, NeedsReview):
        claim.back_off(claim.doubt)
        return SweepOutcome.POSTPONED
    # Attempts that were not executed follow each other quickly, and say nothing about how long this failure lasts.
    sweeps = max(1, record.sweeps - (record.progress.not_executed if record.progress else 0))
    # Somebody has to hear of a failure that lasts. Earlier sweeps may have ended in an Unknown, which is none.
    lasts = record.held_reason == describe(error) and sweeps >= _MOST_SWEEPS.get(type(error), _A_DAY)
    if isinstance(error, NeedsReview) or lasts or (time_left := _find_time_left(claim, definition)) <= 0:
        logger.error("%s needs review.", record.id)
        claim.hold(describe(error), sweep_after=None, cause=unexpected)
        return SweepOutcome.NEEDS_REVIEW
    claim.hold(describe(error), sweep_after=min(_pause_after(sweeps), time_left), cause=unexpected)
    return SweepOutcome.POSTPONED


def _pause_after(sweeps: int) -> float:
    return min(_LONGEST_PAUSE, _FIRST_PAUSE * 2.0 ** min(sweeps - 1, 10))


def _find_time_left(claim: PhasedClaim, definition: Definition | None) -> float:
    """Return the seconds until the call without an answer is overdue. A person needs the time after that."""
    open_call = claim.progress.open_call if claim.progress else None
    if definition is None or open_call is None or open_call.system not in definition.systems:
        return inf
    try:
        now = repeat_if_broken(connections[claim.store.alias], claim.store.now)
    except DatabaseFailure:
        return inf
    return time_until_overdue(definition.options_of(open_call), open_call, now=now)


def _resolve(claim: PhasedClaim, record: Record, definition: Definition | None) -> SweepOutcome:
    if record.mode is IdempotencyMode.ATOMIC:
        raise NeedsReview("an ATOMIC claim was committed without its outcome: something in the view commits by itself")
    if record.progress is None:
        if not claim.store.release(record.id, claim.row.owner_token):
            raise LeaseLost
        return SweepOutcome.RELEASED
    if definition is None:
        raise UnknownCode(
            f"no operation {record.progress.operation!r} is declared in this process; "
            "put it into a module named 'operations' of an installed app, which every sweeper imports"
        )
    if "body_codec" in record.progress.terms and claim.policy.body_codec is None:
        raise UnknownCode(
            f"the body_codec of {endpoint_of(record.scope)} is not found in ROOT_URLCONF; set it on the operation"
        )
    outer = current_claim.set(claim)  # for KeyRouter, as in a view
    claim.guard_connections()
    try:
        claim.keep_locks()
        claim.start_renewal()
        run(claim, definition, is_retry=False)
    finally:
        claim.stop_renewal()
        claim.restore_connections(has_failed=claim.sealed is None)
        current_claim.reset(outer)
    return SweepOutcome.FINISHED


def definition_of(record: Record) -> Definition | None:
    if record.progress is None:
        return None
    if record.progress.operation not in load_operations():
        _load_views()  # The first attempt may have failed in an outage.
    return registry.get(record.progress.operation)


@cache
def load_operations() -> dict[str, Definition]:
    """Return all operations of the project by name.

    A sweeper has loaded no view that would import them, so this imports the views, and the module ``operations`` of
    each app.
    """
    _load_views()  # first, as a server does: the modules of a project may import each other only in that order
    autodiscover_modules("operations")
    return registry


def _load_views() -> None:
    try:
        if urlconf := getattr(settings, "ROOT_URLCONF", None):
            get_resolver(urlconf).url_patterns  # noqa: B018 - which imports them
    except Exception:  # A worker may lack what only the views need.
        logger.exception("The views cannot be imported, so operations that are declared there are unknown.")


def build_claim(store: Store, record: Record) -> PhasedClaim:
    """Return a claim that this process has taken over, with the terms of its operation and its view."""
    definition = definition_of(record)
    # Without an operation, nobody knows the policy here. The record must not expire before that of the view would.
    unknown = IdempotencyPolicy(retention=current().MAX_RETENTION)
    policy = current().resolve(definition.policy if definition else unknown)
    if record.progress and (terms := record.progress.terms):
        own_codec = definition.policy.body_codec if definition else None
        codec = (find_view_codec(record.scope) or own_codec) if "body_codec" in terms else None
        policy = restore_terms(policy, terms, codec)
    row = ClaimRow(
        id=record.id,
        scope=record.scope,
        key=record.key,
        fingerprint=record.fingerprint,
        fingerprint_scheme=record.fingerprint_scheme,
        owner_token=record.owner_token,
        mode=IdempotencyMode.PHASED,
        # The setting, as in the take-over. A longer lease of the operation would be renewed too late.
        lease=current().LEASE.total_seconds(),
        max_wait=policy.max_wait.total_seconds(),
    )
    claim = PhasedClaim(store, row, policy, RequestTransactions())
    claim.taken_over, claim.progress = record, record.progress
    return claim
