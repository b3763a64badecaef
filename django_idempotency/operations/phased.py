"""PHASED mode: the claim commits first. Then an operation commits each of its steps, and seals in the last one."""

import logging
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Any
from uuid import UUID, uuid5

from django.core.exceptions import ImproperlyConfigured
from django.db import Error as DatabaseFailure, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..awaiting import awaited
from ..claims.base import Claim, is_rolled_back
from ..claims.endings import HandlerResult
from ..claims.leased import commit_before_claim, release_committed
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
from ..storage.contents import ProgressColumns, write_progress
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

logger = logging.getLogger("django_idempotency")


def token_after_answer(owner_token: UUID) -> UUID:
    """Return the owner token that a claim gets when ``answer_call`` records an answer while its owner is running.

    The old token cannot overwrite that answer, and the owner can tell by the new one that nobody else has the key.
    """
    return uuid5(owner_token, "answered")


def _is_expected(error: BaseException | None) -> bool:
    """Return whether ``error`` only asks to come back later, so that the log needs no traceback of it."""
    if isinstance(error, NotKnownYet):
        return True
    return isinstance(error, IdempotencyError) and bool(error.retry_after)


def _was_replaced(driver: object, connection: BaseDatabaseWrapper) -> bool:
    """Return whether Django has closed or replaced this connection of the driver."""
    return driver is not None and driver is not connection.connection


class PhasedClaim(Claim):
    """A claim that an operation advances and seals, in one transaction for each step.

    The view runs outside these transactions. Its own writes commit at once.
    """

    block: Block
    """The transaction of the latest phase."""

    progress: Progress | None = None
    """The committed steps of the operation. None before its first phase or call."""

    _stored: ProgressColumns | None = None
    """What the record has, if the next write may append to it. See ``_note_committed``."""

    doubt: LoggableError | None = None
    """Why the outcome of the last call is unknown, if it is."""

    origin: Origin | None = None
    """Where the last error was raised, until the next step begins."""

    _unconfirmed: LoggableError | None = None
    """The last COMMIT, if it is unknown whether it succeeded, or reached the standby. No other step may follow it.

    A step sets this just before its COMMIT. So if it is None when a step fails, that step has not committed.
    """

    _has_run = False
    """Whether this attempt has reached the operation."""

    _has_lost_connection = False
    """Whether Django has closed or replaced the connection during a step. See ``require_same_connection``."""

    _stale_after = 0.0
    """The operation's ``stale_after``, in seconds."""

    _is_durable = True
    """False inside a ``TestCase``, where the transaction of a phase is only a savepoint."""

    taken_over: Record | None = None
    """The record as it was when this attempt took it over."""

    begin_call: Callable[[float], bool] | None = None
    """A sweeper's hook. It gets the time-out of each call, and returns False if no time is left for it."""

    handled_before_phase: BaseException | None = None
    """The exception in whose ``except`` block the running phase has begun."""

    _was_left_open = False
    """Whether a failed phase left a generator open. It can be closed only once the exception leaves the operation."""

    _driver: object = None
    """The connection of the driver when the view began."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._thread = threading.get_ident()
        """Only this thread may run steps. Two threads would both own the key, and could run the same step twice."""
        self._other_databases = OtherDatabases(self.store.alias)

    def try_claim(self) -> ClaimAnswer:
        commit_before_claim(self)
        return self.store.claim_committed(self.row)

    def roll_back_and_release(self) -> bool:
        return release_committed(self)

    def close_generators(self, error: BaseException | None) -> None:
        is_open = self._was_left_open and not self.transactions.blocks
        close_generators(error, self.handled_by_caller, lambda: is_open or self.is_anything_open())
        self._was_left_open = False

    def end_lease_later(self) -> None:
        is_calling = self.progress is not None and self.progress.open_call is not None
        if not is_calling:
            super().end_lease_later()

    def require_resumable(self, record: Record) -> None:
        """:raises Held: for example, because a call would be sent again and could have a second effect."""
        if record.progress is None:
            return
        definition = find_definition(record.progress.operation)
        if definition is None:
            raise Held
        if record.needs_review:
            raise Held  # An operator may be doing by hand what this request would do again.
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
            return False  # It is taken over again, or a replica has answered, which may lack steps.
        self.taken_over, self.progress = now, now.progress
        # An operation that has begun keeps its stored fingerprint, so that its derived keys stay the same.
        self.row = replace(self.row, fingerprint=now.fingerprint, fingerprint_scheme=now.fingerprint_scheme)
        return True

    @property
    def least_steps(self) -> int:
        # After a failover, the database may lack a phase that has committed. The next write would record it as done,
        # although its effect is gone. A call keeps its effect, so the next write may record it again.
        return self.progress.steps_to_last_phase if self.progress else 0

    def begin(self) -> None:
        self._driver = connections[self.store.alias].connection
        self.start_renewal()

    def begin_operation(self, definition: Definition) -> None:
        """Call this before the first step of a run."""
        self._has_run = True
        self._stale_after = definition.stale_after.total_seconds()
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
        """End this run if it has lost its connection. A retry or a sweeper begins at the top of the function.

        A new connection lacks what the operation or a middleware has set in the old one, such as the tenant.
        """
        if self._has_lost_connection:
            raise OutcomeUnknown from LostConnection()

    def now(self) -> float:
        """Return the time by the clock of the database."""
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
        self._require_intact()  # On another connection, the record of the step would commit without its effect.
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
                self._require_intact()  # A codec is project code too, and may have broken the transaction.
                if deferred := self.transactions.deferred:
                    deferred.store()
        finally:
            self.writes = self.handled_before_phase = None
            if deferred := self.transactions.deferred:
                deferred.settle(is_commit_in_doubt=self._unconfirmed is not None)

    @contextmanager
    def _committing(self, what: str, is_recorded: Callable[[Record], object]) -> Iterator[None]:
        """Begin and end the transaction of a step.

        An error before the COMMIT rolls the step back, and is raised. From the COMMIT on, the record decides: if
        ``is_recorded`` finds the step in it, an ``Exception`` is only logged, and the operation goes on.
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
                    # If project code is at fault, a retry would fail in the same way, so this is not an outage.
                    has_closed_it = db.was_closed(connection) or bool(block.find_fault())
                finally:
                    block.roll_back()
                raise
            block.commit()
        except BaseException as error:
            self.origin = Origin(f"in {what}", type(error))
            # A worker timeout struck after the block was entered, and left it open.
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
            self.precautions.send_postponed_unlocks()  # The operation may catch the error, and go on with a slow call.
            self._has_lost_connection |= _was_replaced(driver, connection)

    def _has_committed(self, error: Exception, is_recorded: Callable[[Record], object]) -> bool:
        """Return whether only the answer to the COMMIT was lost, or an ``on_commit`` hook failed."""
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
            # The call will not be sent. Remove it, or a later attempt would assume that it may have been.
            self.record(before)
        self.require_same_connection()
        try:
            require_replicated(connections[self.store.alias])
        except OutcomeUnknown:
            try:
                self.record(before)
            finally:  # The operation may catch the error, and must not go on without its call.
                self._unconfirmed = UnconfirmedCommit(f"{name_step(call)} on a standby")
            raise

    def record_call(self, call: Step, before: Progress) -> Step:
        """Record the outcome of a call, unless an answer from outside came first. Return what is recorded."""
        try:
            self.record(before.with_step(call))
        except LeaseLost:
            if answered := self.accept_outside_answer(call):
                return answered
            raise
        return call

    def accept_outside_answer(self, call: Step) -> Step | None:
        """If ``answer_call`` has answered the call while this attempt waited, own the key again and return the call."""
        try:
            record = self.store.find(self.row.id)
        except DatabaseFailure, IdempotencyError:
            return None
        if record is None or record.progress is None or record.owner_token != token_after_answer(self.row.owner_token):
            return None
        logger.info("%s goes on with the answer that has come from outside.", self.row.id)
        self.stop_renewal()
        self.row = replace(self.row, owner_token=record.owner_token)
        self.progress, self._stored = record.progress, None
        self.doubt = self.ended = None
        self.start_renewal()
        return record.progress.step(call.name)

    def note_doubt(self, reason: LoggableError) -> LoggableError:
        """Remember why a call has no answer, in case the operation catches the error. Return ``reason``."""
        self.doubt = reason
        return reason

    def record(self, progress: Progress) -> Progress:
        """Commit ``progress``, and return it."""
        self._note_committed(self._write(progress))
        if progress.awaited_call is None:
            self.doubt = None
        return progress

    def _note_committed(self, written: ProgressColumns) -> None:
        # A failover may take the record back to an earlier write, and an append checks only that it has the last step.
        # That proves the rest only if this attempt has added that step, and has changed nothing before it since.
        has_added_step = len(written.steps) > len(self.progress.steps if self.progress else ())
        if has_added_step or written.kept is not None:
            self._stored = written
        self.progress, self._unconfirmed = written.progress, None

    def _write(self, progress: Progress) -> ProgressColumns:
        """Write the progress to the record, in the open transaction if there is one.

        :raises LeaseLost: another attempt owns the key now, or the database has lost a phase. An open transaction must
            be rolled back.
        """
        connection = connections[self.store.alias]
        driver = connection.connection
        columns = self._encode(progress)
        # The connection may have broken during a long call, and the answer of the other system must not be lost.
        advanced = repeat_if_broken(connection, lambda: self._advance(columns, self.row.lease, self._stale_after))
        self._has_lost_connection |= _was_replaced(driver, connection)
        if not advanced:
            logger.warning(
                "%s was taken over, or the database has lost a commit; this attempt at %s stops.",
                self.row.id,
                progress.operation,
            )
            self.ended = RequestOutcome.FENCED
            raise LeaseLost
        if self._renewal is not None:
            self._renewal.restart_cap()
        return columns

    def _encode(self, progress: Progress) -> ProgressColumns:
        columns = write_progress(self.row.id, progress, self.store.alias, self._stored)
        self._stored = None  # Until this write is known to have committed, the record may have either.
        return columns

    def _advance(self, columns: ProgressColumns, lease: float, stale_after: float) -> bool:
        is_advanced = self.store.advance(
            self.row.id,
            self.row.owner_token,
            columns,
            lease=lease,
            stale_after=stale_after,
            durable=self._is_durable,
            least_steps=self.least_steps,
        )
        if is_advanced or columns.kept is None:
            return is_advanced
        # The database may only have lost calls, which a write of all steps records again.
        return self._advance(replace(columns, kept=None), lease, stale_after)

    def record_lost_phases(self, error: Exception) -> None:
        """If a write was refused because the database has lost phases, record them and the calls that followed.

        Call this outside a transaction.
        """
        if self.ended is not RequestOutcome.FENCED or self.progress is None:
            return
        record = self.find_own_record(error)
        if record is None:
            return
        stored_steps = len(record.progress.steps) if record.progress else 0
        progress = self.progress.with_phases_lost(after=stored_steps)
        if progress.lost_phases:
            self.progress = progress
            self._write(progress)

    # The end of an attempt.

    def watch_rest_of_view(self) -> None:
        """Call this when the operation has returned. Its ``on_commit`` hooks have run by then."""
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
            # The operation has committed. An error from a function called after it would tell the client that nothing
            # was saved, and invite a retry even without a key.
            raise self._annotate_error(OutcomeUnknown()) from error

    def _end_with_result(self, result: HandlerResult) -> RecordedResponse | None:
        """Return the response that the operation has sealed, or None if no operation has begun.

        :raises OutcomeUnknown: the operation has begun, and has not finished.
        :raises ImproperlyConfigured: the view returned a success without an operation.
        """
        # If the operation has sealed its response, this does nothing.
        self._end_unsealed(result.exception)
        if self.sealed is None:
            self.require_connection()
        else:
            require_replicated(self.connection)
        decision = self.policy.outcomes.decision(result.status, result.exception, result.judged_as)
        # Some projects send each refusal with status 200.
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
            # If the process was asked to end, no response can be sent, and the process must end.
            if error is None or isinstance(error, Exception):
                raise

    def _release_or_hold(self, error: BaseException | None) -> None:
        connection = connections[self.store.alias]
        self.health.connection_lost |= db.had_errors(connection) and has_lost_connection(connection)
        # At the end of an atomic() block, Django replaces a lost connection, and forgets its errors.
        self.health.connection_lost |= getattr(self._driver, "broken", False)
        hit_failpoint("before_release")
        record = self._try_release(error or UnfinishedOperation())
        hit_failpoint("after_release")
        if record is None:
            logger.info("%s is released.", self.row.id)
            self.ended = RequestOutcome.RELEASED
            if error is not None:
                self.refuse_if_transient(error)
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
        if not self._has_run:  # A sweeper asks for a review only if it finds its own reason again.
            reason = record.held_reason or reason
        cause = None if _is_expected(error) else error
        if not needs_review and record.progress is not None and record.progress.open_call is None:
            # No other system can still be working on a call, so a retry may continue at once.
            self.hold(reason, end_lease=True, cause=cause)
            return self._time_for_sweeper(record)
        self.hold(reason, sweep_after=None if needs_review else 0.0, cause=cause)
        return self._time_for_sweeper(record) + (record.lease_left or 0.0)

    def explain(self, error: BaseException) -> Reason:
        """Return the reason to hold this key with."""
        return build_reason(error, self.progress, self.origin)

    def back_off(self, reason: UnexecutedCall) -> None:
        """Hold the key until the next attempt at a call is due. Nothing is under way, so a sweeper need not wait."""
        self.end_lease_in(reason.backoff)
        self.hold(self.explain(reason))
        if self.progress is not None and reason.give_up_at < inf:
            system = backlog.name_system(self.progress.operation, reason.system)
            backlog.record_deadline(
                self.store.alias, self.row.id, system, give_up_at=reason.give_up_at, backoff=reason.backoff
            )

    def end_lease_in(self, seconds: float) -> None:
        """Keep retries and sweepers away for so long. Then the claim is stale at once, unless a call may arrive yet."""
        self.stop_renewal()
        if self.progress is None:
            return
        stale_after = 0.0 if isinstance(self.doubt, UnexecutedCall) else self._stale_after
        with suppress(DatabaseFailure):  # The lease then ends by itself.
            self._advance(self._encode(self.progress), lease=seconds, stale_after=stale_after)

    def review_if_cut_off(self, error: BaseException | None, attempts: int) -> NeedsReview | None:
        """Return ``NeedsReview`` if our idle timeout has ended a phase and too many attempts were made already."""
        limit = self.find_elapsed_silence_limit()
        if limit is None or attempts < MOST_CUT_OFF_RUNS or not any(map(may_be_idle_timeout, with_causes(error))):
            return None
        return NeedsReview(
            f"the database keeps ending the next phase, which may go only {spell_duration(limit)} "
            "without a statement; raise IDEMPOTENCY['RENEWAL_CAP']"
        )

    def _time_for_sweeper(self, record: Record) -> float:
        """Return the seconds that the client should leave to a sweeper after the lease."""
        definition = registry.get(self.progress.operation) if self.progress else None
        if definition is None:
            return 0.0
        # If the view has refused this retry before the operation, it will refuse the next one too.
        is_retry_useless = not self._has_run or wait_for_sweeper(definition, record) > 0
        return definition.time_for_sweeper.total_seconds() if is_retry_useless else 0.0

    def _try_release(self, reason: BaseException) -> Record | None:
        """Release the key and return None, or return the record if an operation has begun under it.

        Only the database knows: the COMMIT of the first phase may have succeeded although its confirmation was lost.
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
