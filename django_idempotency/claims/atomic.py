"""ATOMIC mode: claim, effect and seal share one transaction. A process that dies leaves nothing behind.

LEASED mode shares ``TransactionalClaim`` with it: in both, the effect and the seal are in one transaction around the
view.
"""

from __future__ import annotations

import logging
import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import NoReturn

from django.db import Error as DatabaseFailure, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.errors import (
    BrokenTransaction,
    IdempotencyError,
    OutcomeUnknown,
    StoreUnavailable,
    without_arguments,
)
from ..core.outcome_rules import Decision
from ..core.request_outcomes import RequestOutcome
from ..core.states import ClaimAnswer, Record, RecordedResponse, State, Verdict
from ..failpoints import hit_failpoint, is_armed
from ..storage import store_for
from ..storage.errors import error_class, transient_cause
from ..storage.round_trips import NestedSavepoint, Savepoint, savepoint_on
from ..storage.transactions import cannot_commit, has_lost_session, is_begun, is_busy, require_commit, restore
from .claim import Claim, HandlerResult, SilenceLimit, is_rolled_back
from .transactions import Block, run_dropped_hooks

logger = logging.getLogger("django_idempotency")


@dataclass(frozen=True)
class _Trouble:
    """What the view has met on its connections. It tells whether another attempt can succeed."""

    errors: bool = False
    """Database errors other than wrong data, such as a lock that was taken."""

    lost_session: bool = False
    """The session of the database has ended while the view ran."""

    closed_connection: bool = False
    """The view has closed its connection, so a retry would fail in the same way."""

    def and_on(self, connection: BaseDatabaseWrapper) -> _Trouble:
        # Django notes such errors, to find out later whether the connection still works.
        errors = connection.errors_occurred
        return _Trouble(
            self.errors or errors,
            self.lost_session or (errors and has_lost_session(connection)),
            self.closed_connection or connection.closed_in_transaction,
        )


class TransactionalClaim(Claim):
    block: Block
    """The transaction of the effect and the seal."""

    _trouble = _Trouble()

    _was_broken = False
    """Whether the transaction could not commit after the view."""

    _marked: frozenset[str] = frozenset()
    """The databases that would roll back without a key, as they do after an exception in the REST framework."""

    _hooks_before: Mapping[str, int] = {}
    """How many ``on_commit`` hooks were there before the view."""

    savepoint: Savepoint | None = None
    """The savepoint after the claim, if the claim is in the transaction of the effect."""

    def prepare_handler(self, arrival: RequestOutcome) -> None:
        super().prepare_handler(arrival)
        self._hooks_before = self.transactions.count_hooks()
        # The claim has succeeded, so earlier errors have passed. Those of a view that calls this function still count.
        if self.outer is None:
            for connection in self.transactions.connections:
                connection.errors_occurred = False

    def undo_writes(self) -> None:
        """Undo what the handler has written, but not the claim, and leave a transaction that can commit."""
        raise NotImplementedError

    def undo(self, error: BaseException | None = None) -> None:
        super().undo(error)
        self._notice_trouble()
        self._notice_marks()
        self.leftovers.is_ending = True  # The cursors of the view end with its writes.
        driver = self.block.connection.connection
        try:
            self.undo_writes()
        except DatabaseFailure:
            # The project gets the error of its handler. The broken transaction is rolled back at the end.
            logger.exception("%s: the writes of the view could not be undone separately.", self.row.id)
        # If a ROLLBACK fails, Django connects anew. An exception handler lacks what was set, such as the tenant.
        if self.block.connection.connection is not driver and not self._trouble.closed_connection:
            self._trouble = replace(self._trouble, lost_session=True)

    def _notice_trouble(self) -> None:
        """Call this after the view, and before a rollback, which makes Django forget that there were errors."""
        self.transactions.undo_replacements()
        for connection in self.transactions.connections:
            restore(connection)
            self._trouble = self._trouble.and_on(connection)

    def _notice_marks(self) -> None:
        self._marked |= {each.alias for each in self.transactions.connections if cannot_commit(each)}

    def before_rendering(self) -> None:
        self._notice_marks()
        self._was_broken = cannot_commit(self.block.connection)
        if self._was_broken:
            self.undo()

    def _finish(self, result: HandlerResult) -> None:
        try:
            response = self._prepare_seal(result)
        except BaseException as error:  # noqa: BLE001 - raised again
            self._fail_to_record(result, error)
        if response is None:
            self.leftovers.close_generators(None)
            self._abandon(None)
            return
        self.transactions.isolate_hooks()
        if not self._confirm(lambda: self._seal_and_commit(response)):
            try:
                self._seal(response, durable=self.block.outermost)
            except BaseException as error:  # noqa: BLE001 - raised again
                self._fail(error)
            self._confirm(lambda: self._commit(result))
        self.log_sealed(response)
        hit_failpoint("after_commit")

    def _abandon(self, error: BaseException | None) -> None:
        """Roll back and release the key.

        :raises TransactionConflict: ``error`` left the view, and a retry can succeed.
        """
        hit_failpoint("before_release")
        if self.is_of_driver(error):
            connections[self.store.alias].errors_occurred = True
        if error is not None:
            self._notice_trouble()
            self._notice_marks()  # The release clears them, and a decorator may make a response of the error.
        if self.release():
            logger.info("%s is released.", self.row.id)
            self.ended = self.ended or RequestOutcome.RELEASED
        if self._marked:
            self.transactions.undo_request(*self._marked)
        hit_failpoint("after_release")
        if self._trouble.closed_connection and (self.is_of_driver(error) or isinstance(error, DatabaseFailure)):
            logger.error(
                "%s: the connection was closed inside its transaction. Call connection.close() and "
                "close_old_connections() before the protected code, and not in it.",
                self.row.id,
            )
        elif error is not None:
            self.refuse_if_transient(error)

    def _fail_to_record(self, result: HandlerResult, error: BaseException) -> NoReturn:
        """Release the key after an error that a stream or a codec of the project may have raised."""
        # As text, because a report would show the variables of the traceback, and with them the body.
        lines = "".join(traceback.format_tb(error.__traceback__))
        result.discard()
        self.leftovers.close_generators(error)
        try:
            self._abandon(without_arguments(error))
        finally:
            if not isinstance(error, IdempotencyError):
                cause = error_class(error)
                logger.error("%s: its response could not be recorded: %s at\n%s", self.row.id, cause, lines)
        raise error

    def _fail(self, error: BaseException) -> NoReturn:
        """Release the key, because its response could not be sealed."""
        if isinstance(error, DatabaseFailure | StoreUnavailable):
            self.ended = RequestOutcome.UNAVAILABLE  # Alerts would take RELEASED for a refusal by the view.
        self._abandon(without_arguments(error))
        if isinstance(error, DatabaseFailure):
            logger.error(
                "%s could not be sealed: %s. If the database is healthy, look whether the view changes the role or the "
                "search_path of its transaction.",
                self.row.id,
                error_class(error),
            )
            raise StoreUnavailable(error_class(error)) from error
        raise error

    def _prepare_seal(self, result: HandlerResult) -> RecordedResponse | None:
        """Return the response to seal, or None if the rules release the key.

        :raises BrokenTransaction: the transaction cannot commit what the response tells the client.
        :raises TransactionConflict: the session of the database has ended, which has undone the writes of the view.
        """
        self._notice_trouble()
        is_broken = cannot_commit(self.block.connection)  # perhaps by the rendering
        # If another database can only roll back, a refusal must not commit the rest of what the view has written.
        is_broken |= result.exception is None and self.transactions.any_is_broken()
        decision = self.policy.outcomes.decision(result.status, result.exception, result.judged_as)
        self.require_session()  # A project may turn any error into a 400, which clients do not retry.
        if result.status < 400:  # A refusal can be sealed without the writes of the view, which are undone below.
            self._require_unbroken(result)
        # A release undoes the writes, and the client must not get a success that is undone.
        is_refusal = result.status >= 400 and not result.may_have_saved
        if decision is Decision.SEAL and self._trouble.errors and (is_refusal or result.exception is not None):
            logger.info("%s: the view refused the request after a database error, which may pass.", self.row.id)
            decision = Decision.RELEASE
        if decision is Decision.RELEASE and (is_refusal or is_broken or not self._has_acted()):
            return None
        if is_broken:
            self.undo_writes()
        if is_broken or self._was_broken:
            self.resets.repeat()  # They were undone with the writes.
        response = result.record()
        self._notice_trouble()
        self.require_session()
        self._require_unbroken(result)  # A stream or a codec may have used another database.
        is_reading = any(map(is_busy, self.transactions.connections))
        if is_reading or self.transactions.has_inner_block(self.store.alias, self.savepoint):
            logger.error(
                "%s: an atomic() block or a query of the view is still open, perhaps in a generator that it streams.",
                self.row.id,
            )
            raise BrokenTransaction
        hit_failpoint("before_seal")
        self.stop_renewal()
        return response

    @property
    def has_lost_session(self) -> bool:
        return self._trouble.lost_session

    def _require_unbroken(self, result: HandlerResult) -> None:
        """:raises BrokenTransaction: the view has returned, and one of its transactions can only roll back."""
        is_undone_success = self._was_broken and result.status < 400
        if result.exception is None and (is_undone_success or self.transactions.any_is_broken()):
            logger.error(
                "%s: the protected code has returned, and its transaction can only roll back. If it has caught a "
                "database error, put that statement into an atomic() block of its own, and catch the error around the "
                "block.",
                self.row.id,
            )
            raise BrokenTransaction

    def _has_acted(self) -> bool:
        """Return ``True`` if a release would undo something that the view has done, ``False`` otherwise."""
        # A task that waits for the COMMIT leaves no trace in the database.
        if self.transactions.have_new_hooks(self._hooks_before):
            return True
        # The view may have written to another database than that of its key. One of another kind is not asked.
        vendor = self.block.connection.vendor
        asked = [each for each in self.transactions.connections if each.vendor == vendor and not cannot_commit(each)]
        return any(store_for(each.alias).has_written() for each in asked if is_begun(each))

    def _seal_and_commit(self, response: RecordedResponse) -> bool:
        """Seal and commit in one round trip. Return ``False`` if that is not possible, and nothing has changed."""
        # If the server refuses a COMMIT, it logs the whole message. A body that needs a codec must not be in the log.
        may_be_logged = self.policy.body_codec is None
        if not may_be_logged or not self.transactions.all_end_with(self.block) or is_armed("after_seal"):
            return False
        retention, lease = self.policy.retention.total_seconds(), self.row.lease
        if not self.store.seal_and_commit(
            self.row.id, self.row.owner_token, response, retention=retention, lease=lease
        ):
            return False
        # Everything is committed. If a log handler has failed since, Django must still call the on_commit hooks.
        self.block.connection.set_rollback(False)
        self._leave_savepoint()
        self.transactions.end()
        return True

    def _commit(self, result: HandlerResult) -> bool:
        """:raises BrokenTransaction: the claim, its effect and its seal are not committed."""
        # Check this before other databases commit, and before a broken savepoint is rolled back with the seal in it.
        require_commit(self.block.connection)
        self._leave_savepoint()
        # A wrapper of the last statements may have broken this transaction, or another one.
        require_commit(self.block.connection, is_next=False)
        self._require_unbroken(result)
        self.transactions.commit(last=self.store.alias)
        return True

    def _confirm(self, commit: Callable[[], bool]) -> bool:
        """Return what ``commit`` returns. After an error, look up whether it has committed."""
        hooks = self.block.connection.run_on_commit
        try:
            return commit()
        except BaseException as error:
            # Roll back first: the look-up and the next request need a clean connection.
            self.roll_back()
            if not isinstance(error, Exception):
                logger.warning("%s was interrupted at its COMMIT. A retry finds out its outcome.", self.row.id)
                raise
            try:
                record = self.look_up(error)
            except OutcomeUnknown:
                self.end_lease_later()
                raise
            if record is not None and record.state is State.SEALED:
                logger.exception("%s is committed; what follows the COMMIT failed.", self.row.id)
                run_dropped_hooks(hooks)
                return True
            if not is_rolled_back(error):
                if record is not None:
                    # In LEASED mode, the retry need not wait for the end of the lease. If the lost session is still
                    # committing, this waits for it, and changes nothing.
                    self.release()
                raise OutcomeUnknown from error
            self._abandon(error)
            raise  # the error of a deferred constraint or trigger of the project

    def roll_back(self) -> None:
        self._leave_savepoint(rolling_back=True)
        super().roll_back()

    def _leave_savepoint(self, *, rolling_back: bool = False) -> None:
        if self.savepoint is not None:
            self.savepoint.leave(rolling_back=rolling_back)


class AtomicClaim(TransactionalClaim):
    def try_claim(self) -> ClaimAnswer:
        self.block = self.transactions.open_block(self.store.alias)
        self.transactions.refuse_outer_blocks()
        self.transactions.mark_beginnings()
        first, savepoint = self.transactions.keep_front(self.store.alias), savepoint_on(self.block.connection)
        if self.block.outermost:
            of_lease = SilenceLimit(self.row.lease, "its lease (lease=... or IDEMPOTENCY['LEASE'])")
            self.silence_limit = of_lease if self.row.silence is None else SilenceLimit(self.row.silence)
        answer = self.store.claim(
            self.row, watch_transaction=self.block.outermost, first=first, then=savepoint.statement
        )
        if answer.verdict is Verdict.CLAIMED:
            self.savepoint = savepoint
            savepoint.enter()
        return answer

    def take_over(self, record: Record) -> bool:
        if not super().take_over(record):
            return False
        # The savepoint that was sent with the claim is older than the take-over, and would undo it.
        self.savepoint = NestedSavepoint(connections[self.store.alias])
        self.savepoint.enter()
        return True

    def undo_writes(self) -> None:
        if self.savepoint is not None:
            self.savepoint.undo()
        # Last, because another database may have gone away. What was written here must be undone all the same.
        self.transactions.begin_others_again(self.store.alias)

    def release(self) -> bool:
        self.roll_back()
        return True

    def _may_be_taken_over(self, error: BaseException) -> bool:
        # If a constraint or a trigger has refused the COMMIT, nobody has seen this claim. The record may be an expired
        # one, which the rollback has brought back.
        return not is_rolled_back(error) or transient_cause(error) is not None
