"""PHASED mode: the claim commits first. Then an operation commits each of its steps, and seals in the last one.

A checkout may have the *phase* "reserve" (a transaction), the *call* "charge" (a request to a bank), and ``op.finish``,
which *seals*: it stores the response in the key's *record*. The *claim* is one attempt's ownership of that record, for
as long as it renews its *lease*. If the attempt fails before its first step, the key is *released* (the record is
deleted). After that it is *held*, until a retry or a *sweeper*, a background job, takes over and goes on.
"""

import logging
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any
from uuid import UUID, uuid5

from django.core.exceptions import ImproperlyConfigured
from django.db import Error as DatabaseFailure, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..awaiting import awaited
from ..claims import corrections, refusals
from ..claims.base import Claim, is_rolled_back
from ..claims.endings import Action, HandlerResult, decide_before_first_step
from ..claims.leased import commit_before_claim
from ..core.causes import Reason
from ..core.contexts import contextmanager
from ..core.errors import (
    Held,
    IdempotencyError,
    LeaseLost,
    LoggableError,
    NeedsReview,
    OutcomeUnknown,
    fails_whole_request,
    with_causes,
    without_arguments,
)
from ..core.outcome_rules import Decision, declared_status
from ..core.policy import MOST_CUT_OFF_RUNS
from ..core.progress import Progress, Step
from ..core.request_outcomes import RequestOutcome
from ..core.states import ClaimAnswer, Record, RecordedResponse, State
from ..core.wording import spell_duration
from ..failpoints import hit_failpoint
from ..internals.django import db
from ..internals.generators import close_generators
from ..storage import backlog
from ..storage.contents import ProgressColumns
from ..storage.standbys import require_replicated
from ..transactions.blocks import Block
from ..transactions.broken_connections import repeat_if_broken
from ..transactions.ending import not_left_open, require_commit
from ..transactions.errors import is_connection_failure, may_be_idle_timeout
from ..transactions.on_commit import isolate_hooks, run_dropped_hooks
from ..transactions.silent_rollbacks import mark_beginning
from ..transactions.state import has_lost_connection, is_autocommit_off
from ..transactions.writes import Writes
from .definitions import Definition, registry
from .discovery import find_definition
from .hold_reasons import (
    LostConnection,
    MisusedOperation,
    NotKnownYet,
    Origin,
    UnansweredCall,
    UnconfirmedCommit,
    UnexecutedCall,
    UnfinishedOperation,
    build_reason,
    name_step,
)
from .late_writes import LateWrites
from .open_calls import wait_before_retry, wait_for_sweeper
from .other_databases import OtherDatabases
from .progress_writer import ProgressWriter

logger = logging.getLogger("django_idempotency")


def token_after_answer(owner_token: UUID) -> UUID:
    """Return the record's new owner token if a webhook answers a call while the worker is still waiting for the bank.

    The old token no longer writes, so the worker cannot overwrite the answer. It recognises the new one, and goes on.
    """
    return uuid5(owner_token, "answered")


def _is_expected(error: BaseException | None) -> bool:
    """Return whether ``error`` only asks to come back later, as for a pending payment, and so needs no traceback."""
    if isinstance(error, NotKnownYet):
        return True
    return isinstance(error, IdempotencyError) and bool(error.retry_after)


def _was_replaced(driver: object, connection: BaseDatabaseWrapper) -> bool:
    return driver is not None and driver is not connection.connection


class PhasedClaim(Claim):
    """Each step has its own transaction. The view runs outside them, so its own writes commit at once."""

    block: Block
    """The transaction of the latest phase."""

    doubt: LoggableError | None = None
    """Why the last call has no answer, such as a time-out or a 429."""

    origin: Origin | None = None
    """Where the last error was raised, such as "in the phase 'reserve'", for the reason that a held key shows."""

    _unconfirmed: LoggableError | None = None
    """Set from just before a step's COMMIT until we know its outcome. If the connection breaks meanwhile, or no standby
    confirms it, this stays set, and no step may follow, even if the operation catches the error."""

    _has_run = False
    """False until the view calls the operation. A view may refuse a retry before that, as with "already paid"."""

    _has_lost_connection = False
    """Whether Django has closed or replaced the connection during a step. See ``require_same_connection``."""

    _is_durable = True
    """False inside a ``TestCase``, where the transaction of a phase is only a savepoint."""

    taken_over: Record | None = None
    """The record as it was when this attempt took it over."""

    begin_call: Callable[[float], bool] | None = None
    """Set by a sweeper. It gets the time-out of each call, and returns False if the sweeper's task would end sooner."""

    handled_before_phase: BaseException | None = None
    """In ``except Declined: op.phase(...)``, that exception. The outbox takes a task from an ``except`` block for an
    alert, and sends it even after a rollback. A task of this phase would then be sent again by the phase's retry."""

    _was_left_open = False
    """Whether a failed phase left a generator paused inside ``atomic()``. A variable of the operation may refer to it,
    so it can be closed only once the exception has left the operation."""

    _driver: object = None
    """The psycopg connection, for example, that Django had when the view began."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._thread = threading.get_ident()
        """Only this thread may run steps. Two threads would both own the key, and could run the same step twice."""
        self._other_databases = OtherDatabases(self.store.alias)
        self._writer = ProgressWriter(self.store)

    @property
    def progress(self) -> Progress | None:
        """The committed steps of the operation. None before its first phase or call."""
        return self._writer.progress

    def try_claim(self) -> ClaimAnswer:
        commit_before_claim(self)
        return self.store.claim_committed(self.row)

    def close_generators(self, error: BaseException | None) -> None:
        is_open = self._was_left_open and not self.transactions.blocks
        close_generators(error, self.handled_by_caller, lambda: is_open or self.is_anything_open())
        self._was_left_open = False

    def end_lease_later(self) -> None:
        is_calling = self.progress is not None and self.progress.open_call is not None
        if not is_calling:
            super().end_lease_later()

    def require_resumable(self, record: Record) -> None:
        """Raise ``Held`` if this retry must not go on yet, as when it would repeat a charge at a bank without keys."""
        if record.progress is None:
            return
        definition = find_definition(record.progress.operation)
        if definition is None:
            raise Held
        if record.needs_review:
            raise Held  # Staff may be refunding by hand right now, and this retry would refund again.
        wait = wait_for_sweeper(definition, record)
        if (call := record.progress.awaited_call) is not None:
            if call.system not in definition.systems:
                raise Held
            wait = max(wait, wait_before_retry(definition, call, now=self.store.now()))
        if wait == inf:
            raise Held
        left = wait + (record.lease_left or 0.0)
        if left > 0:
            raise Held(min(left, self.policy.longest_pause))

    def take_over(self, record: Record) -> bool:
        if not super().take_over(record):
            return False
        # Read the record again: the old owner may have committed a step before the take-over.
        now = self.store.find(self.row.id)
        if now is None or now.owner_token != self.row.owner_token:
            # Another retry has taken over from us, or we have read from a replica that lacks the last steps.
            return False
        self.resume(now)
        # An old release may have begun the operation. Its fingerprint scheme decides which keys the calls send, so keep
        # it. With other keys, the bank would charge again.
        self.row = replace(self.row, fingerprint=now.fingerprint, fingerprint_scheme=now.fingerprint_scheme)
        return True

    def resume(self, record: Record) -> None:
        """Go on from the steps of a record that this attempt has taken over."""
        self.taken_over = record
        self._writer.adopt(record.progress)

    @property
    def least_steps(self) -> int:
        return self._writer.least_steps

    def begin(self) -> None:
        if self.corrected is not None:
            # A correction must leave its second id before the first step commits. Retries look for the operation under
            # the key's own id, and a sweeper that finishes it knows nothing of the page that it was to replace.
            corrections.take_place_at_once(self, self.corrected)
        self._driver = connections[self.store.alias].connection
        self.start_renewal()

    def begin_operation(self, definition: Definition) -> None:
        """Call this before the first step of each run, also of one that resumes the operation."""
        self._has_run = True
        self._writer.keep_sweepers_away(definition.stale_after.total_seconds())
        self._is_durable = not db.within_test_case(connections[self.store.alias])

    def check_next_step(self, what: str) -> None:
        """Refuse a step in another thread, after the seal, or after a COMMIT whose outcome is unknown."""
        if threading.get_ident() != self._thread:
            raise MisusedOperation(
                f"{what} in another thread: all steps of an operation must run in one thread. "
                "In asynchronous code, use await acall(operation, ...) from django_idempotency.awaiting."
            )
        if self.sealed is not None:
            raise MisusedOperation(f"{what} after op.finish.")
        if self._unconfirmed is not None:
            raise OutcomeUnknown from self._unconfirmed

    def require_same_connection(self) -> None:
        """End this run if Django has reconnected. A retry or a sweeper then begins at the top of the function.

        The operation or a middleware may have run ``SET search_path`` for a tenant, and the new connection lacks that.
        """
        if self._has_lost_connection:
            raise OutcomeUnknown from LostConnection()

    def now(self) -> float:
        try:
            return self.store.now()
        except Exception as error:
            self.health.connection_lost |= is_connection_failure(error)
            raise

    # The transaction of a phase.

    def commit_phase(self, name: str, run: Callable[[], Progress]) -> Progress:
        """Call ``run`` in a transaction, which also records the progress that it returns."""
        hit_failpoint("before_phase", name)
        with self._transaction(f"the phase {name!r}", lambda record: record.progress and record.progress.step(name)):
            progress = run()
            written = self._write(progress)
            hit_failpoint("before_phase_commit", name)
        self._note_committed(written)
        self._other_databases.warn_if_written(self.row.scope)
        hit_failpoint("after_phase", name)
        return progress

    def commit_response(
        self, run: Callable[[], RecordedResponse], pack: Callable[[RecordedResponse], RecordedResponse]
    ) -> RecordedResponse:
        """Call ``run`` in the last transaction, which also seals the key with the response that it returns."""
        with self._transaction("op.finish", lambda record: record.state is State.SEALED):
            response = run()
            self.seal(pack(response), durable=self._is_durable)
        self.sealed = response
        self.log_sealed(response)
        self._other_databases.warn_if_written(self.row.scope)
        hit_failpoint("after_commit")
        return response

    def run_in_phase(self, fn: Callable[[], object]) -> object:
        """Run a function of the project in the open transaction of a phase."""
        with self._other_databases.watch():
            result = awaited(fn())
        # fn may have replaced the connection, and so lost its writes. Do not record the phase as done.
        self._require_intact()
        return result

    def _require_intact(self) -> None:
        if self.interruption is not None:
            raise self.interruption
        if fault := self.block.find_fault():
            raise MisusedOperation(f"The transaction of a phase is not committed: {fault}.")

    @contextmanager
    def _transaction(self, what: str, is_recorded: Callable[[Record], object]) -> Iterator[None]:
        """Run a step in its transaction. A task that the step starts after a write waits for the COMMIT."""
        self.handled_before_phase = sys.exc_info()[1]
        try:
            with self._committing(what, is_recorded):
                self.writes = writes = Writes([connections[self.store.alias]])
                try:
                    yield
                finally:
                    writes.stop()
                self._require_intact()  # The project's body_codec has run since, and may have left a block open.
                if deferred := self.transactions.deferred:
                    deferred.store()
        finally:
            self.writes = self.handled_before_phase = None
            if deferred := self.transactions.deferred:
                deferred.settle(is_commit_in_doubt=self._unconfirmed is not None)

    @contextmanager
    def _committing(self, what: str, is_recorded: Callable[[Record], object]) -> Iterator[None]:
        """Begin and end the transaction of a step.

        An error before the COMMIT rolls the step back, and is raised. After a later one, such as a lost reply,
        we read the record. If ``is_recorded`` finds the step, we log the error, and the operation goes on.
        """
        connection = connections[self.store.alias]
        if is_autocommit_off(connection):
            raise MisusedOperation(
                f"Autocommit was switched off on {connection.alias!r}: {what} would end without a COMMIT, and its "
                "answer would be lost. Leave it on in an operation."
            )
        self.origin = None
        hooks: list[Any] = []
        driver = connection.connection
        has_closed_it = False
        nesting = db.read_nesting(connection)
        try:
            atomic = transaction.atomic(using=connection.alias, durable=True)
            with not_left_open(connection), db.beginning_as_writer(connection):
                atomic.__enter__()
            block = self.block = Block(connection, atomic)
            try:
                mark_beginning(connection)
                if self._is_durable:
                    self.watch_transaction()
                if self.transactions.on_reopen is not None:
                    self.transactions.on_reopen()
                yield
                if self._is_durable:
                    hooks = isolate_hooks(connection)
                self._unconfirmed = UnconfirmedCommit(what)
                require_commit(connection)
            except BaseException as error:
                try:
                    close_generators(error, self.handled_by_caller, block.has_inner)
                    self._was_left_open = block.has_inner()
                    # If the phase itself has called connection.close(), each retry would too. Do not report an outage.
                    has_closed_it = db.was_closed(connection) or bool(block.find_fault())
                finally:
                    block.roll_back()
                raise
            block.commit()
        except BaseException as error:
            self.origin = Origin(f"in {what}", type(error))
            # Gunicorn's time-out may raise SystemExit between __enter__() and the inner try, and leave the block open.
            if db.count_blocks(connection) > len(nesting.blocks):
                db.rewind(connection, nesting)
            if not isinstance(error, Exception):
                raise
            if not self._has_committed(error, is_recorded):
                self.health.connection_lost |= _was_replaced(driver, connection) and not has_closed_it
                raise
            logger.exception("%s is committed; what follows the COMMIT failed.", self.row.id)
            run_dropped_hooks(hooks)
        finally:
            # A phase may have failed to free its advisory lock, because its transaction was broken. Free it now: the
            # operation may catch the error, and others would wait for that lock during its next slow call.
            self.precautions.send_postponed_unlocks()
            self._has_lost_connection |= _was_replaced(driver, connection)

    def _has_committed(self, error: Exception, is_recorded: Callable[[Record], object]) -> bool:
        """Return whether the step has committed despite ``error``, as when only the reply to its COMMIT was lost."""
        if self._unconfirmed is None:
            return False
        record = self.find_own_record(error)
        if record is not None and is_recorded(record):
            return True
        if is_rolled_back(error):
            self._unconfirmed = None
        return False

    # The record of a call, which is written outside any transaction.

    def announce_call(self, call: Step, before: Progress) -> None:
        """Record that ``call`` is about to be sent. If this raises an error, it must not be sent."""
        self.doubt = self.origin = None
        self.record(before.with_step(call))
        if self._has_lost_connection:
            # That write has reconnected, so the run ends below. Remove the unsent call, or it would seem to be sent.
            self.record(before)
        self.require_same_connection()
        try:
            require_replicated(connections[self.store.alias])
        except OutcomeUnknown:
            try:
                self.record(before)
            finally:
                # No standby has confirmed the call's record. If the operation catches that, it must not skip the call.
                self._unconfirmed = UnconfirmedCommit(f"{name_step(call)} on a standby")
            raise

    def record_call(self, call: Step, before: Progress) -> Step:
        """Record the outcome of a call, unless a webhook has recorded one first. Return the one that is recorded."""
        try:
            self.record(before.with_step(call))
        except LeaseLost:
            if answered := self.accept_outside_answer(call):
                return answered
            raise
        return call

    def accept_outside_answer(self, call: Step) -> Step | None:
        """If a webhook has answered the call while we waited, adopt the record's new token, and return that answer."""
        try:
            record = self.store.find(self.row.id)
        except DatabaseFailure, IdempotencyError:
            return None
        if record is None or record.progress is None or record.owner_token != token_after_answer(self.row.owner_token):
            return None
        logger.info("%s goes on with the answer that has come from outside.", self.row.id)
        self.stop_renewal()
        self.row = replace(self.row, owner_token=record.owner_token)
        self._writer.adopt(record.progress)
        self.doubt = self.ended = None
        self.start_renewal()
        return record.progress.step(call.name)

    def note_doubt(self, reason: LoggableError) -> LoggableError:
        """Remember why a call has no answer. The operation may catch the error, and the held key must still show it."""
        self.doubt = reason
        return reason

    def record(self, progress: Progress) -> Progress:
        self._note_committed(self._write(progress))
        if progress.awaited_call is None:
            self.doubt = None
        return progress

    def _note_committed(self, written: ProgressColumns) -> None:
        self._writer.note_committed(written)
        self._unconfirmed = None

    def _write(self, progress: Progress) -> ProgressColumns:
        """Write the progress to the record, in the open transaction if there is one.

        :raises LeaseLost: another attempt owns the key now, or the database has lost a phase. An open transaction must
            be rolled back.
        """
        connection = connections[self.store.alias]
        driver = connection.connection
        written = self._writer.write(self.row, progress, durable=self._is_durable)
        self._has_lost_connection |= _was_replaced(driver, connection)
        if written is None:
            logger.warning(
                "%s was taken over, or the database has lost a commit; this attempt at %s stops.",
                self.row.id,
                progress.operation,
            )
            self.ended = RequestOutcome.FENCED
            raise LeaseLost
        if self._renewal is not None:
            self._renewal.restart_cap()
        return written

    def record_lost_phases(self, error: Exception) -> None:
        """After a failover has lost "reserve", store that it is lost, and the calls that followed, for a person to see.

        Call this outside a transaction.
        """
        if self.ended is not RequestOutcome.FENCED or self.progress is None:
            return
        record = self.find_own_record(error)
        if record is not None and (progress := self._writer.mark_lost_phases(record.progress)):
            self._write(progress)

    # The end of an attempt.

    def watch_rest_of_view(self) -> None:
        """Watch for writes of the view after its operation has returned, because a sweeper would skip them."""
        self.writes = LateWrites(self.row.scope)
        self.after_end.append(self.writes.log_effect)

    def finish(self, result: HandlerResult) -> RecordedResponse | None:
        sealed = super().finish(result)
        if isinstance(self.writes, LateWrites):
            self.writes.fail_in_development()
        return sealed

    def abandon(self, error: BaseException | None = None) -> None:
        super().abandon(error)
        if self.sealed is not None and fails_whole_request(error):
            # The operation has charged the card, and the view then called a @once function that raised a 503. That
            # error would tell the client that nothing was saved, and invite a retry even without a key. So replace it.
            raise self.annotate(OutcomeUnknown()) from error

    def _end_with_result(self, result: HandlerResult) -> RecordedResponse | None:
        """Return the response that the operation has sealed, or None if no operation has begun.

        :raises OutcomeUnknown: the operation has begun, and has not finished.
        :raises ImproperlyConfigured: the view returned a success without an operation.
        """
        has_begun = self.progress or self.sealed or self._unconfirmed
        find_ruling = partial(self.policy.outcomes.rule_on, result.status, None, result.judged_as)
        if not has_begun and decide_before_first_step(result, find_ruling) is Action.SEAL_PROVISIONALLY:
            self._seal_provisionally(result)
            return None
        # If the operation has sealed its response, this does nothing.
        self._end_unsealed(result.exception)
        if self.sealed is None:
            refusals.require_connection(self)
        else:
            require_replicated(self.connection)
        decision = self.policy.outcomes.decision(result.status, result.exception, result.judged_as)
        # A project's exception handler may send a ValidationError with status 200. That is no success.
        is_success = result.status < 400 and (declared_status(result.exception) or result.status) < 400
        if self.sealed is None and is_success and decision is Decision.SEAL:
            raise ImproperlyConfigured(
                "A view in PHASED mode answered without finishing an operation, so nothing was recorded for a retry. "
                "If this path of the view writes, its writes have stayed, and a retry repeats them: move them into "
                "the op.finish of an operation without calls. Only if it writes nothing, as for a preview or a "
                "redirect, release its status in the policy: "
                f"outcomes=OutcomeRules(by_status={{{result.status}: Decision.RELEASE}}). No path that writes outside "
                "an operation may return that status, so prefer 303 for such a redirect. To show a form with its "
                "errors, pass it to render(). If the view never calls an operation, or only one under @once, "
                "choose another mode or remove its protection."
            )
        return self.sealed

    def _seal_provisionally(self, result: HandlerResult) -> None:
        """Record a form's page of errors, so that a resubmission after Back brings the same new key, not a third."""
        try:
            response = corrections.note_provisional(result.record(), self)
            self.seal(response, durable=not self.connection.in_atomic_block)
        except BaseException as error:
            self._end_unsealed(without_arguments(error))
            raise
        self.log_sealed(response)

    def _end_unsealed(self, error: BaseException | None) -> None:
        """Release the key if no operation has begun, and hold it if the outcome of the operation is unknown.

        :raises OutcomeUnknown: the key is held.
        :raises TransactionConflict: the key is released, and a retry can succeed despite ``error``.
        """
        if self.sealed is not None:
            return
        self.stop_renewal()
        try:
            self._release_or_hold(error)
        except IdempotencyError:
            # After SystemExit, as at a shutdown, our error would become a response and keep the process alive.
            if error is None or isinstance(error, Exception):
                raise

    def _release_or_hold(self, error: BaseException | None) -> None:
        connection = connections[self.store.alias]
        self.health.connection_lost |= db.had_errors(connection) and has_lost_connection(connection)
        # If the connection broke in the view's own atomic() block, Django has reconnected since. So ask the old one.
        self.health.connection_lost |= getattr(self._driver, "broken", False)
        hit_failpoint("before_release")
        record = self._try_release(error or UnfinishedOperation())
        hit_failpoint("after_release")
        if record is None:
            logger.info("%s is released.", self.row.id)
            self.ended = RequestOutcome.RELEASED
            if error is not None:
                refusals.refuse_if_transient(self, error)
        elif record.state is State.SEALED and record.response is not None:
            # The COMMIT of the seal succeeded, and only the confirmation was lost.
            self.sealed = self.policy.unpack(record.response)
        else:
            error = self.review_if_cut_off(error, record.attempts) or error
            wait = self._hold_unfinished(record, error)
            raise OutcomeUnknown(retry_after=max(1.0, wait)) from error

    def _hold_unfinished(self, record: Record, error: BaseException | None) -> float:
        """Hold the key of an operation that has begun. Return the seconds after which a retry can go on."""
        needs_review = isinstance(error, NeedsReview)
        if isinstance(self.doubt, UnexecutedCall) and not needs_review:
            self.back_off(self.doubt)
            return self.doubt.backoff
        reason: str = self.explain(self.doubt or error or UnfinishedOperation())
        # The view has refused this retry before the operation. Keep the sweeper's reason: it asks for a person only if
        # it finds the same reason twice in a row, and retries would keep overwriting it.
        if not self._has_run:
            reason = record.held_reason or reason
        cause = None if _is_expected(error) else error
        if not needs_review and record.progress is not None and record.progress.open_call is None:
            # A phase has failed, and no call is under way. So a retry may continue at once.
            self.hold(reason, end_lease=True, cause=cause)
            return self._time_for_sweeper(record)
        self.hold(reason, sweep_after=None if needs_review else 0.0, cause=cause)
        return self._time_for_sweeper(record) + (record.lease_left or 0.0)

    def explain(self, error: BaseException) -> Reason:
        return build_reason(error, self.progress, self.origin)

    def back_off(self, reason: UnexecutedCall) -> None:
        """Hold the key after a 429 or a refused connection, until the next attempt at the call is due."""
        self.end_lease_in(reason.backoff)
        self.hold(self.explain(reason))
        if self.progress is not None and reason.give_up_at < inf:
            system = backlog.name_system(self.progress.operation, reason.system)
            backlog.record_deadline(
                self.store.alias, self.row.id, system, give_up_at=reason.give_up_at, backoff=reason.backoff
            )

    def end_lease_in(self, seconds: float) -> None:
        """Keep retries and sweepers away for so long. After a time-out, sweepers also leave the call time to arrive."""
        self.stop_renewal()
        may_call_arrive = not isinstance(self.doubt, UnexecutedCall)
        with suppress(DatabaseFailure):  # If the database is down, the lease just keeps its old end.
            self._writer.end_lease_in(self.row, seconds, may_call_arrive=may_call_arrive, durable=self._is_durable)

    def review_if_cut_off(self, error: BaseException | None, attempts: int) -> NeedsReview | None:
        """Ask for a person if our idle timeout keeps ending a phase, as one that computes for long without a query."""
        limit = self.find_elapsed_silence_limit()
        if limit is None or attempts < MOST_CUT_OFF_RUNS or not any(map(may_be_idle_timeout, with_causes(error))):
            return None
        return NeedsReview(
            f"the database keeps ending the next phase, which may go only {spell_duration(limit)} "
            "without a statement; raise IDEMPOTENCY['RENEWAL_CAP']"
        )

    def _time_for_sweeper(self, record: Record) -> float:
        """Return the seconds to add to Retry-After. Each retry gets a new lease, so quick ones keep sweepers out."""
        definition = registry.get(self.progress.operation) if self.progress else None
        if definition is None:
            return 0.0
        # If the view has answered "already paid" before the operation, it will again. Only a sweeper gets past that.
        is_retry_useless = not self._has_run or wait_for_sweeper(definition, record) > 0
        return definition.time_for_sweeper.total_seconds() if is_retry_useless else 0.0

    def _try_release(self, reason: BaseException) -> Record | None:
        """Release the key and return None, or return the record if an operation has begun under it.

        ``self.progress`` cannot tell: the first phase may have committed just before the connection broke.
        """
        record = None
        # Try twice, because the first statement may fail on a broken connection.
        for _ in range(2):
            if self.roll_back_and_release():
                return None
            record = self.find_own_record(reason)
            if record is None or record.progress is not None or record.state is State.SEALED:
                break
        return record

    def hold(
        self,
        reason: str,
        *,
        sweep_after: float | None = 0.0,
        end_lease: bool = False,
        cause: BaseException | None = None,
    ) -> None:
        """Keep the key in flight until a sweeper or a person finds out the outcome. This raises no error.

        :param sweep_after: seconds until a sweeper may take over. None if only a person can decide.
        :param end_lease: the next request with the key may take over at once.
        """
        call_error = self.doubt.__cause__ if isinstance(self.doubt, UnansweredCall | UnexecutedCall) else None
        logger.error("%s is held: %s", self.row.id, reason, exc_info=cause or call_error)
        self.ended = RequestOutcome.HELD
        self.stop_renewal()
        try:
            repeat_if_broken(
                connections[self.store.alias],
                lambda: self.store.hold(
                    self.row.id, self.row.owner_token, reason, sweep_after=sweep_after, end_lease=end_lease
                ),
            )
        except DatabaseFailure:
            logger.exception("%s could not be marked as held; its lease ends by itself.", self.row.id)
