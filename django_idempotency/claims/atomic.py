"""ATOMIC mode: claim, effect and seal share one transaction. A process that dies leaves nothing behind.

LEASED mode shares ``TransactionalClaim`` with it: in both, the effect and the seal are in one transaction around the
view.
"""

from __future__ import annotations

import logging
import traceback
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NoReturn

from django.db import Error as DatabaseFailure, connections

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
from ..internals.django import db
from ..internals.django.db import cannot_commit
from ..internals.django.db_savepoints import NestedSavepoint
from ..storage import store_for
from ..storage.errors import error_class, transient_cause
from ..storage.round_trips import savepoint_on
from ..storage.standbys import require_replicated
from ..storage.transaction_state import has_lost_connection, is_begun, require_commit
from .blocks import Block
from .claim import Claim, HandlerResult, SilenceLimit, is_rolled_back
from .on_commit import has_new_hooks, run_dropped_hooks

logger = logging.getLogger("django_idempotency")


_OF_LEASE = "its lease (lease=... or IDEMPOTENCY['LEASE'])"

_CAUGHT_ERROR = (
    "it can only roll back. If the code has caught a database error, put that statement into an atomic() block of its "
    "own, and catch the error around the block"
)


class TransactionalClaim(Claim):
    block: Block
    """The transaction of the effect and the seal."""

    _had_errors = False
    """Whether the view has met database errors other than wrong data, such as a lock that was taken."""

    _has_closed_connection = False
    """Whether the view has closed its connection, so that a retry would fail in the same way."""

    _was_broken = False
    """Whether the transaction could not commit after the view."""

    _marked: frozenset[str] = frozenset()
    """The databases that would roll back without a key, as they do after an exception in the REST framework."""

    def begin(self) -> None:
        self._hooks_before: dict[str, int] = {}
        for alias, block in self.transactions.blocks.items():
            self._hooks_before[alias] = len(db.hooks_of(block.connection))
            # The claim has succeeded, so earlier errors have passed. Those of a view that calls a function still count.
            if self.outer is None:
                db.set_errors(block.connection, False)

    def undo_writes(self) -> None:
        """Undo what the handler has written, but not the claim, and leave a transaction that can commit."""
        raise NotImplementedError

    def undo(self, error: BaseException | None = None) -> None:
        super().undo(error)
        self._note_errors()
        self._marked |= self.transactions.find_broken()
        self.patches.is_ending = True  # The cursors of the view end with its writes.
        if any(block.find_fault() for block in self.transactions.blocks.values()):
            return  # Nothing will be sealed.
        driver = self.block.connection.connection
        try:
            self.undo_writes()
        except DatabaseFailure:
            # The project gets the error of its handler. The broken transaction is rolled back at the end.
            if not self.store.may_be_lost_race(error):  # That has undone them already.
                logger.exception("%s: the writes of the view could not be undone separately.", self.row.id)
        # If a ROLLBACK fails, Django connects anew. An exception handler lacks what was set, such as the tenant.
        if self.block.connection.connection is not driver and not self._has_closed_connection:
            self.has_lost_connection = True

    def _note_errors(self) -> None:
        """Note what tells whether another attempt can succeed, before a rollback makes Django forget it."""
        for block in self.transactions.blocks.values():
            self._has_closed_connection |= db.was_closed(block.connection)
            if db.had_errors(block.connection):
                self._had_errors = True
                self.has_lost_connection |= has_lost_connection(block.connection)

    def before_rendering(self) -> None:
        broken = self.transactions.find_broken()
        self._marked |= broken
        self._was_broken = self.store.alias in broken
        if self._was_broken:
            self.undo()

    def _finish(self, result: HandlerResult) -> None:
        try:
            response = self._prepare_seal(result)
        except BaseException as error:  # noqa: BLE001 - raised again
            self._fail_to_record(result, error)
        if response is None:
            self.close_generators(None)
            self._abandon(None)
            return
        hooks = self.transactions.isolate_hooks()
        if not self._confirm(partial(self._seal_and_commit, response), hooks):
            try:
                self._seal(response, durable=self.block.outermost)
            except BaseException as error:  # noqa: BLE001 - raised again
                self._fail(error)
            self._confirm(partial(self._commit, result), hooks)
        self.log_sealed(response)
        hit_failpoint("after_commit")
        if self.block.outermost:
            require_replicated(self.connection)

    def _abandon(self, error: BaseException | None) -> None:
        """Roll back and release the key.

        :raises TransactionConflict: ``error`` left the view, and a retry can succeed.
        """
        hit_failpoint("before_release")
        if self.is_of_driver(error):
            db.set_errors(self.connection, True)
        if error is not None:
            self._note_errors()
            # The release clears the marks, and a decorator may make a response of the error.
            self._marked |= self.transactions.find_broken()
        if self.release():
            logger.info("%s is released.", self.row.id)
            self.ended = self.ended or RequestOutcome.RELEASED
        if self._marked:
            self.transactions.undo_request(*self._marked)
        hit_failpoint("after_release")
        if self._has_closed_connection and (self.is_of_driver(error) or isinstance(error, DatabaseFailure)):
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
        self.close_generators(error)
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
        """Return the response to seal, or None if the rules release the key."""
        decision = self.policy.outcomes.decision(result.status, result.exception, result.judged_as)
        has_failed = result.status >= 400 or result.exception is not None or self._marked or self.has_lost_connection
        if (has_failed or decision is Decision.RELEASE) and not self._settle_failure(result, decision):
            return None
        response = result.record()
        self._require_intact(result)  # Not earlier: a stream or a codec is code of the project too.
        hit_failpoint("before_seal")
        self.stop_renewal()
        return response

    def _settle_failure(self, result: HandlerResult, decision: Decision) -> bool:
        """Return ``False`` to release the key. Otherwise, undo the writes that cannot commit with the seal."""
        self._note_errors()
        self.require_connection()  # A project may turn any error into a 400, which clients do not retry.
        broken = self.transactions.find_broken()  # perhaps by the rendering
        if result.status < 400 and result.exception is None and (broken or self._was_broken):
            self._refuse(min(broken, default=self.store.alias))
        # If another database can only roll back, a refusal must not commit the rest of what the view has written.
        is_broken = bool(broken) if result.exception is None else self.store.alias in broken
        # A release undoes the writes, and the client must not get a success that is undone.
        is_refusal = result.status >= 400 and not result.may_have_saved
        if not is_refusal and result.exception is None:
            for alias, block in self.transactions.blocks.items():
                if block.find_fault():  # Nobody can tell whether it has written.
                    self._refuse(alias)
        if decision is Decision.SEAL and self._had_errors and (is_refusal or result.exception is not None):
            logger.info("%s: the view refused the request after a database error, which may pass.", self.row.id)
            decision = Decision.RELEASE
        if decision is Decision.RELEASE and (is_refusal or is_broken or not self._has_acted()):
            return False
        if is_broken and not any(block.find_fault() for block in self.transactions.blocks.values()):
            self.undo_writes()
        if self._resets and (is_broken or self._was_broken):
            self._resets.repeat()  # They were undone with the writes.
        return True

    def _require_intact(self, result: HandlerResult) -> None:
        """Check that each transaction is the one that was opened, and can commit what the response tells the client."""
        for alias, block in self.transactions.blocks.items():
            is_lost = db.had_errors(block.connection) and has_lost_connection(block.connection)
            # After an exception, the response tells of no writes, and the REST framework marks other databases.
            if is_lost or block.find_fault() or (result.exception is None and cannot_commit(block.connection)):
                self._refuse(alias)

    def _refuse(self, alias: str) -> NoReturn:
        """Raise ``TransactionConflict`` if a session has ended, since a retry can succeed, or ``BrokenTransaction``."""
        self._note_errors()
        self.require_connection()
        block = self.transactions.blocks.get(alias)
        cause = (block and block.find_fault()) or _CAUGHT_ERROR
        error = BrokenTransaction(f"The transaction on {alias!r} is not committed: {cause}.")
        logger.error("%s: %s", self.row.id, *error.args)
        raise error

    def _has_acted(self) -> bool:
        """Return ``True`` if a release would undo something that the view has done, ``False`` otherwise."""
        used = [block.connection for block in self.transactions.blocks.values()]
        # A task that waits for the COMMIT leaves no trace in the database.
        if any(has_new_hooks(each, self._hooks_before.get(each.alias, 0)) for each in used):
            return True
        # The view may have written to another database than that of its key. One of another kind is not asked.
        vendor = self.block.connection.vendor
        asked = [each for each in used if each.vendor == vendor and not cannot_commit(each)]
        return any(store_for(each.alias).has_written() for each in asked if is_begun(each))

    def _seal_and_commit(self, response: RecordedResponse) -> bool:
        """Seal and commit in one round trip. Return ``False`` if that is not possible, and nothing has changed."""
        # If the server refuses a COMMIT, it logs the whole message. A body that needs a codec must not be in the log.
        may_be_logged = self.policy.body_codec is None
        ends_all = len(self.transactions.blocks) == 1 and self.block.outermost
        if (
            not (may_be_logged and ends_all)
            or isinstance(self.block.savepoint, NestedSavepoint)
            or is_armed("after_seal")
        ):
            return False
        retention, lease = self.policy.retention.total_seconds(), self.row.lease
        if not self.store.seal_and_commit(
            self.row.id, self.row.owner_token, response, retention=retention, lease=lease
        ):
            return False
        # Everything is committed. If a log handler has failed since, Django must still call the on_commit hooks.
        self.block.connection.set_rollback(False)
        self.transactions.end(self.store.alias, self.block.commit)
        return True

    def _commit(self, result: HandlerResult) -> bool:
        """:raises BrokenTransaction: the claim, its effect and its seal are not committed."""
        # Check this before other databases commit, and before a broken savepoint is rolled back with the seal in it.
        require_commit(self.block.connection)
        self.block.release_savepoints()
        # A wrapper of the last statements may have broken this transaction, or another one.
        require_commit(self.block.connection, is_next=False)
        if result.exception is None and (broken := self.transactions.find_broken()):
            require_commit(connections[min(broken)])
        self.transactions.commit(last=self.store.alias)
        return True

    def _confirm(self, commit: Callable[[], bool], hooks: Mapping[str, list[Any]]) -> bool:
        """Return what ``commit`` returns. After an error, look up whether it has committed."""
        try:
            return commit()
        except BaseException as error:
            # Roll back first: the look-up and the next request need a clean connection.
            self.transactions.roll_back()
            if not isinstance(error, Exception):
                logger.warning("%s was interrupted at its COMMIT. A retry finds out its outcome.", self.row.id)
                raise
            self.refuse_if_outrun(error)
            try:
                record = self.look_up(error)
            except OutcomeUnknown:
                self.end_lease_later()
                raise
            if record is not None and record.state is State.SEALED:
                logger.exception("%s is committed; what follows the COMMIT failed.", self.row.id)
                run_dropped_hooks(hooks.get(self.store.alias, []))
                return True
            if not is_rolled_back(error):
                if record is not None:
                    # In LEASED mode, the retry need not wait for the end of the lease. If the lost session is still
                    # committing, this waits for it, and changes nothing.
                    self.release()
                raise OutcomeUnknown from error
            self._abandon(error)
            raise  # the error of a deferred constraint or trigger of the project


class AtomicClaim(TransactionalClaim):
    def try_claim(self) -> ClaimAnswer:
        self.block = self.transactions.open_block(self.connection)
        first, savepoint = self.transactions.prepare_claim(self.block), savepoint_on(self.connection)
        if self.block.outermost:
            silence = self.row.silence
            self.silence_limit = SilenceLimit(self.row.lease, _OF_LEASE) if silence is None else SilenceLimit(silence)
        answer = self.store.claim(
            self.row, watch_transaction=self.block.outermost, first=first, then=savepoint.statement
        )
        if answer.verdict is Verdict.CLAIMED:
            self.block.savepoint = savepoint
            self.block.move(savepoint.enter)
        return answer

    def take_over(self, record: Record) -> bool:
        if not super().take_over(record):
            return False
        # The savepoint that was sent with the claim is older than the take-over, and would undo it.
        self.block.savepoint = NestedSavepoint(self.connection)
        self.block.move(self.block.savepoint.enter)
        return True

    def undo_writes(self) -> None:
        if self.block.savepoint is not None:
            self.block.move(self.block.savepoint.undo)
        # Last, because another database may have gone away. What was written here must be undone all the same.
        self.transactions.begin_others_again(self.store.alias)

    def release(self) -> bool:
        self.transactions.roll_back()
        return True

    def _may_be_taken_over(self, error: BaseException) -> bool:
        # If a constraint or a trigger has refused the COMMIT, nobody has seen this claim. The record may be an expired
        # one, which the rollback has brought back.
        return not is_rolled_back(error) or transient_cause(error) is not None
