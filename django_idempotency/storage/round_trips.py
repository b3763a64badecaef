"""Send several statements in one message, which saves a claim and a seal their round trips.

BEGIN travels with the claim, and so does the savepoint that undoes a view's writes and keeps the claim. In LEASED mode,
the COMMIT of the claim and the next BEGIN do as well. COMMIT travels with the seal.

This needs private names, which no other module uses:

- ``run_on_commit`` and ``savepoint_ids`` of Django's connection. With the id of our savepoint there, Django drops the
  ``on_commit`` hooks of a view together with its writes, as it does for a nested ``atomic``.
- ``_autocommit`` of psycopg's. The public property cannot be set back inside a transaction, and while it is on, Django
  makes cursors that lock no rows (``select_for_update().iterator()``).

Where a name is missing, or a connection takes one statement at a time, each statement has a round trip of its own.
"""

from __future__ import annotations

import select
from contextlib import suppress
from typing import Any

from django.db import Error as DatabaseFailure, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from .transactions import IDLE, IN_ERROR, IN_TRANSACTION, finding_savepoint

_SENT = "idempotency_"
"""The id of each ``SentSavepoint`` begins with this."""


class SentSavepoint:
    """A savepoint that is sent with another statement: put ``statement`` behind it, then call ``enter``."""

    blocks = 0
    """How many blocks of Django's it holds open."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection
        # No open savepoint may have this id, and no hook that waits may have been registered under it. Apart from that,
        # it is nearly always the same, because the driver caches what it knows of a statement by its text.
        self._id = f"{_SENT}{len(connection.savepoint_ids)}_{len(connection.run_on_commit)}"
        self.statement: str = connection.ops.savepoint_create_sql(self._id)

    def send(self) -> None:
        with self._connection.cursor() as cursor:
            cursor.execute(self.statement)

    def enter(self) -> None:
        self._connection.savepoint_ids.append(self._id)

    def undo(self) -> None:
        """Roll back to the savepoint and keep it. The transaction is clean afterwards."""
        self._connection.needs_rollback = False
        self._connection.savepoint_rollback(self._id)

    def leave(self, *, rolling_back: bool = False) -> None:  # noqa: ARG002
        """Send nothing: the COMMIT or ROLLBACK that follows ends the savepoint in the database."""
        if self._id in self._connection.savepoint_ids:
            self._connection.savepoint_ids.remove(self._id)


class NestedSavepoint:
    """A nested ``atomic`` with the same methods. It takes a round trip of its own."""

    statement: str | None = None
    blocks = 1

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection
        self._atomic: transaction.Atomic | None = None
        self._depth = 0

    def enter(self) -> None:
        atomic = transaction.atomic(using=self._connection.alias)
        atomic.__enter__()
        self._atomic = atomic  # Not earlier: to leave a block that was never entered would end the one around it.
        self._depth = len(self._connection.atomic_blocks)

    @property
    def _is_open(self) -> bool:
        """``False`` if the view has ended this block by hand. To end it again would end the one around it."""
        return len(self._connection.atomic_blocks) >= self._depth

    def undo(self) -> None:
        self._connection.needs_rollback |= not self._is_open
        self._exit(_Undone())
        self.enter()
        # If the rollback fails, Django marks the transaction. The mark must stay if a wrapper is the cause, or the
        # writes would be sealed. After an error of the database, such as a deadlock of MariaDB, or without a
        # connection, the key is released instead. An exception handler may then try to use the database.
        if self._connection.errors_occurred or self._connection.closed_in_transaction:
            self._connection.needs_rollback = False

    def leave(self, *, rolling_back: bool = False) -> None:
        # In a broken transaction, or without a connection, releasing a savepoint raises. Undoing it never does.
        with finding_savepoint(self._connection):
            self._exit(_Undone() if rolling_back else None)

    def _exit(self, reason: BaseException | None) -> None:
        atomic, self._atomic = self._atomic, None
        if atomic is not None and self._is_open:
            atomic.__exit__(type(reason) if reason else None, reason, None)


class _Undone(Exception):
    pass


Savepoint = SentSavepoint | NestedSavepoint


def savepoint_on(connection: BaseDatabaseWrapper) -> Savepoint:
    """Return the savepoint that takes the fewest round trips on this connection."""
    has_names = hasattr(connection, "run_on_commit") and hasattr(connection, "savepoint_ids")
    return SentSavepoint(connection) if has_names and takes_several(connection) else NestedSavepoint(connection)


def is_sent(savepoint_id: str | None) -> bool:
    """Return ``True`` for the id of a ``SentSavepoint``, ``False`` for that of an ``atomic()`` block."""
    return savepoint_id is not None and savepoint_id.startswith(_SENT)


def count_savepoints(connection: BaseDatabaseWrapper) -> int:
    """Return how many savepoints are open."""
    return sum(savepoint is not None for savepoint in connection.savepoint_ids)


def takes_several(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` if one message can have several statements, ``False`` otherwise."""
    return (
        connection.vendor == "postgresql"
        # Only cursors that bind parameters on the client have this method. Others cannot send a second statement.
        and hasattr(getattr(connection.connection, "cursor_factory", None), "mogrify")
        # A wrapper may add a statement, as pghistory does, whose result would be taken for that of ours.
        and not connection.execute_wrappers
    )


def awaits_begin(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` if the driver will send a plain BEGIN ahead of the next statement, ``False`` otherwise."""
    driver: Any = connection.connection
    return (
        getattr(driver, "_autocommit", None) is False
        and driver.pgconn.transaction_status == IDLE
        and driver.isolation_level is driver.read_only is driver.deferrable is None
        and driver.prepare_threshold != 0  # It would prepare the message, which cannot have several statements then.
    )


def execute_with_begin(cursor: Any, statement: str, arguments: tuple[Any, ...] | None) -> None:
    """Send BEGIN with a statement, whose result is the next one. The driver must not send its own."""
    driver: Any = cursor.connection
    driver._autocommit = True  # noqa: SLF001
    try:
        execute_second(cursor, "BEGIN", statement, arguments)
    finally:
        driver._autocommit = False  # noqa: SLF001


def execute_second(cursor: Any, first: str, statement: str, arguments: tuple[Any, ...] | None) -> None:
    """Send two statements. The next result is that of the second one."""
    cursor.execute(f"{first}; {statement}", arguments)
    cursor.nextset()


def may_send_commit(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` if a COMMIT in our message would end the open transaction as Django's own would."""
    driver: Any = connection.connection
    return (
        takes_several(connection)
        and driver.pgconn.transaction_status == IN_TRANSACTION
        # Within a transaction() block of the driver, COMMIT is refused.
        and not getattr(driver, "_num_transactions", 1)
        # A server that has sent something has probably ended the session. The next statement finds out, and if that is
        # no COMMIT, it is certain that nothing was committed.
        and not _has_something_to_read(driver.pgconn.socket)
    )


def _has_something_to_read(socket: int) -> bool:
    if not hasattr(select, "poll"):  # on Windows, where select takes any number
        return bool(select.select([socket], [], [], 0)[0])
    poll = select.poll()
    poll.register(socket, select.POLLIN)
    return bool(poll.poll(0))


def stopped_before_commit(connection: BaseDatabaseWrapper, savepoint: str) -> bool:
    """Return ``True`` if a message that ends with COMMIT failed before it, and roll back to its savepoint.

    If that fails, the transaction is broken, and the next statement raises.
    """
    driver: Any = connection.connection
    status = driver.pgconn.transaction_status
    if status == IN_ERROR:
        with suppress(DatabaseFailure):
            connection.savepoint_rollback(savepoint)
    return status in {IN_TRANSACTION, IN_ERROR}
