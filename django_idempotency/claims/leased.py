"""LEASED mode: the claim commits first. Its lease is renewed as long as the worker lives.

Effect and seal follow in a second transaction. The seal fails if another attempt has taken the key over meanwhile.
"""

from __future__ import annotations

import logging
from typing import NoReturn

from django.db import Error as DatabaseFailure, connections

from ..core.errors import BrokenTransaction, StoreUnavailable
from ..core.progress import Progress
from ..core.states import ClaimAnswer, Verdict
from ..core.wording import spell_duration
from ..internals.django import db
from ..transactions.blocks import refuse_outer_block
from ..transactions.connecting import repeat_if_broken
from ..transactions.state import has_lost_connection
from . import renewal
from .claim import Claim, SilenceLimit
from .transactional import TransactionalClaim

logger = logging.getLogger("django_idempotency")


class CommittedClaim(Claim):
    """A claim that commits before its effect, so that its lease has to be renewed."""

    progress: Progress | None = None
    """The committed steps of the operation. None before its first phase or call, and for a claim without one."""

    _renewal: renewal.Renewal | None = None

    def try_claim(self) -> ClaimAnswer:
        self._end_transactions()
        return self.store.claim_committed(self.row)

    def _end_transactions(self) -> None:
        if self.transactions.find_broken():
            self._refuse_broken_outer_transaction()
        self.transactions.commit()
        refuse_outer_block(self.connection)

    def _refuse_broken_outer_transaction(self) -> NoReturn:
        """Fail the request: writes made before the view, such as the use of a one-time code, cannot commit."""
        used = [block.connection for block in self.transactions.blocks.values()]
        if any(db.was_closed(each) or has_lost_connection(each) for each in used):
            raise StoreUnavailable("the connection was lost")
        logger.error(
            "%s: the transaction in front of the view can only roll back. If code there has caught a database error, "
            "put that statement into an atomic() block of its own, and catch the error around the block.",
            self.row.id,
        )
        raise BrokenTransaction

    def start_renewal(self, backend_pid: int | None = None) -> None:
        """Renew the lease in the background, until ``stop_renewal``.

        :param backend_pid: the server process that runs the handler's transaction, if that has begun.
        """
        if self.store.renews_leases and self._is_committed():
            row = self.row
            self._renewal = renewal.start(self.store.alias, row.id, row.owner_token, row.lease, backend_pid)

    def _is_committed(self) -> bool:
        """Inside a TestCase it is not, so the renewal would not see the claim."""
        return not connections[self.store.alias].in_atomic_block

    def watch_transaction(self) -> None:
        """Set an idle timeout on the open transaction, and keep renewing the lease while the transaction is open."""
        self.silence_limit = SilenceLimit(renewal.longest_silence(self.row.lease))
        backend_pid = self.store.watch_transaction(self.silence_limit.seconds)
        if self._renewal is not None:
            self._renewal.backend_pid = backend_pid

    def stop_renewal(self) -> None:
        if self._renewal is not None:
            self._renewal.stop()

    def release(self) -> bool:
        self.stop_renewal()
        self.transactions.roll_back()
        row = self.row
        try:
            return repeat_if_broken(connections[self.store.alias], lambda: self.store.release(row.id, row.owner_token))
        except DatabaseFailure:
            self.end_lease_later()  # first, because a log handler may need the database too
            logger.exception(
                "%s could not be released; its lease expires within %s.", row.id, spell_duration(row.lease)
            )
            return False

    def end_lease_later(self) -> None:
        is_calling = self.progress is not None and self.progress.open_call is not None
        if self._renewal is not None and not is_calling:
            renewal.start(self.store.alias, self.row.id, self.row.owner_token, lease=0)


class LeasedClaim(CommittedClaim, TransactionalClaim):
    _backend_pid: int | None = None
    """The server process of the handler's transaction, if that began in the same round trip as the claim."""

    def try_claim(self) -> ClaimAnswer:
        self._end_transactions()
        if self.store.can_claim_and_begin():
            answer = self._claim_and_begin()
            if answer:
                return answer
        return self.store.claim_committed(self.row)

    def _claim_and_begin(self) -> ClaimAnswer | None:
        """Claim, and begin the transaction of the effect. Return None if the isolation level does not allow that."""
        # Begin no other transaction yet: the claim may wait for a duplicate, and others could hold locks meanwhile.
        self.block = self.transactions.open_block(self.connection)
        self.silence_limit = SilenceLimit(renewal.longest_silence(self.row.lease))
        answer = self.store.claim_and_begin(self.row, silence=self.silence_limit.seconds)
        if answer.verdict is Verdict.CLAIMED:
            self._backend_pid = answer.backend_pid
        else:
            self.transactions.roll_back_keeping_connections()
        return None if answer.verdict is Verdict.WRONG_ISOLATION else answer

    def begin(self) -> None:
        self.start_renewal(self._backend_pid)
        if self._backend_pid is not None:
            self.transactions.reopen()
        else:
            self._reopen()
        super().begin()

    def _is_committed(self) -> bool:
        return self._backend_pid is not None or super()._is_committed()

    def _reopen(self) -> None:
        try:
            self.transactions.open()
        finally:  # Even if another database has gone away, an exception handler must not write in autocommit.
            self.block = self.transactions.open_block(self.connection)
        if self.block.outermost:
            # Before reopen(), where the project may send statements, so that the timeout is sent together with BEGIN.
            self.watch_transaction()
        self.transactions.reopen()

    def undo_writes(self) -> None:
        self.transactions.roll_back()
        self._reopen()
