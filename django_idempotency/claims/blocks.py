"""The transaction of a claim on one database, and the rule that it must meet before anything is recorded in it.

It must be the one that was opened: the same connection of Django and of the driver, with the same blocks. Otherwise it
is rolled back, and its connection is discarded. Nothing is repaired.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import Error as DatabaseFailure, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.errors import BrokenTransaction
from ..internals.django import db
from ..internals.django.db_savepoints import Savepoint, SentSavepoint
from ..storage.transaction_state import (
    close_if_left_open,
    is_busy,
    release_savepoint,
)


class Block:
    """An ``atomic()`` block that only ``commit`` and ``roll_back`` can end.

    :param atomic: the innermost open block, to take over. Without one, a new one begins.
    """

    savepoint: Savepoint | None = None
    """The savepoint after the claim, if the claim is in this transaction."""

    pre_claim_savepoint: SentSavepoint | None = None
    """The savepoint after what the project has done before the claim. ``roll_back`` leaves that to Django."""

    fault: str | None = None

    def __init__(self, connection: BaseDatabaseWrapper, atomic: transaction.Atomic | None = None) -> None:
        if atomic is None:
            atomic = transaction.atomic(using=connection.alias)
            atomic.__enter__()
        self.connection, self.atomic, self.driver = connection, atomic, connection.connection
        self._opened, self._expected = db.pin(connection)
        self.outermost = len(self._opened.blocks) == 1
        """Whether the block ends with a COMMIT. Within a TestCase, it ends with a savepoint."""

    def find_fault(self) -> str | None:
        """Return why this is not the transaction that was opened, or None. A fault that was found stays."""
        connection = self.connection
        if connections[connection.alias] is not connection or connection.connection not in (self.driver, None):
            self.fault = "its connection was replaced, as when an event loop starts in the thread"
        elif not db.is_as_left(connection, self._expected):
            left_open = "an atomic() block or a query is still open, perhaps in a generator; read that to its end"
            self.fault = left_open if self.has_inner() else "its atomic() block was ended by hand"
        return self.fault

    def has_inner(self) -> bool:
        """Return ``True`` if a block or a query of the project is open, ``False`` otherwise."""
        return db.count_blocks(self.connection) > len(self._expected.blocks) or is_busy(self.connection)

    def move(self, step: Callable[[], None]) -> None:
        """Enter, undo or leave a savepoint of our own by ``step``. That is no fault."""
        try:
            step()
        finally:
            self._expected = db.read_nesting(self.connection)

    def release_savepoints(self) -> None:
        """:raises BrokenTransaction: MariaDB has rolled back the transaction, or a wrapper of the seal misused it."""
        if fault := self.find_fault():
            raise BrokenTransaction(fault)
        for each in (self.savepoint, self.pre_claim_savepoint):
            if each is not None:
                release_savepoint(self.connection, partial(self.move, each.leave))

    def commit(self) -> None:
        """Call ``release_savepoints`` first, unless the COMMIT was sent with the seal."""
        self._exit(db.COMMIT)

    def roll_back(self) -> None:
        if self.find_fault():
            self._discard()
        elif not self._roll_back_to_pre_claim_savepoint():
            self._exit(db.ROLL_BACK)

    def _roll_back_to_pre_claim_savepoint(self) -> bool:
        if self.pre_claim_savepoint is None or db.was_closed(self.connection):
            return False
        try:
            db.rewind(self.connection, self._opened)
            self.pre_claim_savepoint.undo()
        except DatabaseFailure:
            return False  # The transaction has ended already.
        return True

    def _discard(self) -> None:
        ours, present = self.connection, connections[self.connection.alias]
        connections[ours.alias] = ours  # Django ends a block on the connection that it finds there.
        try:
            self._exit(db.ROLL_BACK)
        finally:
            connections[ours.alias] = present  # The project may have left the database of a tenant on purpose.
            if self.outermost or present is not ours:  # Otherwise, a caller goes on from its savepoint.
                ours.close()

    def _exit(self, how: tuple[Any, Any, None]) -> None:
        try:
            db.rewind(self.connection, self._opened)
            self.atomic.__exit__(*how)
        except BaseException:
            if self.atomic in db.find_blocks(self.connection):  # A wrapper or a time limit came in between.
                db.rewind(self.connection, self._opened)
                self.atomic.__exit__(*db.ROLL_BACK)
            close_if_left_open(self.connection)
            raise


def refuse_outer_block(connection: BaseDatabaseWrapper) -> None:
    """:raises ImproperlyConfigured: an outer transaction could roll back ours."""
    if not connection.in_atomic_block:
        if not connection.get_autocommit():
            raise explain_autocommit(connection)
    elif not db.within_test_case(connection):
        raise ImproperlyConfigured(
            f"An atomic() block on {connection.alias!r} is open around an idempotent view, a function under @once, an "
            "operation or a sweep. If it rolled back later, the recorded response would be lost after it was sent. "
            "Look for a decorator, a middleware, a mixin with its own dispatch(), or a calling view that is "
            "idempotent itself or has ATOMIC_REQUESTS. "
            "Around a view, move the block into it, because requests without a key still need it. Around an operation, "
            "remove it. Call a function after the block, by transaction.on_commit() or a task's delay_on_commit(), or "
            "let it join the transaction: @once without a mode."
        )


def explain_autocommit(connection: BaseDatabaseWrapper) -> ImproperlyConfigured:
    return ImproperlyConfigured(
        f"Autocommit is off on {connection.alias!r}, so atomic() ends without a COMMIT: a response would be sent and "
        "not recorded. Leave AUTOCOMMIT on, and do not call set_autocommit(False) around a view."
    )
