"""The state of a transaction: whether it is open, can commit, and is still the one that began."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any
from weakref import WeakSet

from django.db import OperationalError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.contexts import contextmanager
from ..core.errors import BrokenTransaction
from ..internals.django import db
from ..internals.django.db import cannot_commit, find_blocks
from ..internals.psycopg import ACTIVE, IDLE, IN_TRANSACTION, UNKNOWN, status_of

logger = logging.getLogger("django_idempotency")

ONLY_LOCAL_SETTINGS = "/* django_idempotency: local settings */"
"""Marks SQL of this package whose settings all end with the transaction."""


def is_autocommit_off(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` if the project has switched autocommit off, so that ``atomic()`` would end without a COMMIT."""
    return not connection.in_atomic_block and not connection.get_autocommit()


def find_last_commit() -> str | None:
    """Return the alias of the open transaction that will commit last, or None. That of a ``TestCase`` never does."""
    for connection in reversed(connections.all(initialized_only=True)):  # as ATOMIC_REQUESTS nests them
        if 0 < db.count_blocks(connection) == len(find_blocks(connection)) and not connection.get_rollback():
            return connection.alias
    return None


def has_lost_connection(connection: BaseDatabaseWrapper) -> bool:
    """A connection on which ``close()`` was called does not count as lost."""
    if db.was_closed(connection):  # by the view itself
        return False
    status = status_of(connection)
    if status is None:  # not PostgreSQL
        return connection.connection is not None and not connection.is_usable()
    return status == UNKNOWN


def is_begun(connection: BaseDatabaseWrapper) -> bool:
    """Return ``False`` if no statement has run in the open transaction. Only PostgreSQL can tell."""
    return status_of(connection) != IDLE


def is_busy(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` if psycopg's ``copy()`` or ``stream()`` is unfinished. Another statement would wait for ever."""
    return status_of(connection) == ACTIVE


def is_used(connection: BaseDatabaseWrapper) -> bool:
    """Return ``False`` if a rollback would lose nothing: no statement has run, and no ``on_commit`` hook waits."""
    return is_begun(connection) or bool(db.hooks_of(connection))


def require_commit(connection: BaseDatabaseWrapper, *, is_next: bool = True) -> None:
    """Check that a COMMIT will commit. For a broken transaction, Django and PostgreSQL roll back silently.

    :param is_next: the COMMIT is the next statement. Only then can a silent rollback on MariaDB be detected.
    :raises BrokenTransaction: the transaction is broken, or has ended already.
    """
    status = status_of(connection)
    # Only sqlite3 has ``in_transaction``.
    is_open = getattr(connection.connection, "in_transaction", True) if status is None else status != IDLE
    if is_open and connection.in_atomic_block and not cannot_commit(connection):
        if is_next:
            require_same_transaction(connection)
        return
    logger.error(
        "The transaction on %r was broken or ended right before its COMMIT. Look for code of the project that runs "
        "there: a log handler, a signal receiver, or a wrapper of connection.execute_wrapper.",
        connection.alias,
    )
    raise BrokenTransaction


def check_constraints(connection: BaseDatabaseWrapper) -> None:
    """Check the constraints now that PostgreSQL would check at the COMMIT, because other databases commit before that.

    :raises django.db.Error: a constraint is violated.
    """
    # Behind a pooler, a first statement would wait for a connection that the view has not needed.
    if status_of(connection) == IN_TRANSACTION:
        execute_unwrapped(connection, "SET CONSTRAINTS ALL IMMEDIATE")


@contextmanager
def not_left_open(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Call :func:`close_if_left_open` if the transaction in this block raises."""
    try:
        yield
    except BaseException:
        close_if_left_open(connection)
        raise


def close_if_left_open(connection: BaseDatabaseWrapper) -> None:
    """Close the connection if a transaction that has ended with an error is still open.

    Django leaves it open if a signal or a worker timeout interrupts COMMIT or ROLLBACK. Later statements would then
    read what nobody has committed.
    """
    is_open = connection.connection is not None and not connection.in_atomic_block
    if is_open and connection.get_autocommit() != connection.settings_dict["AUTOCOMMIT"]:
        connection.close()


@contextmanager
def transaction_on(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Like ``atomic()``, for a separate connection, which Django cannot look up by its alias."""
    connection.set_autocommit(False)
    try:
        yield
        connection.commit()
        connection.set_autocommit(True)
    except BaseException:
        connection.rollback()
        connection.set_autocommit(True)
        raise


@contextmanager
def time_limit(alias: str, setting: str = "lock_timeout", seconds: float = 2.0) -> Iterator[None]:
    """Run the read-only queries in this block under a PostgreSQL timeout. On other databases, do nothing.

    Monitoring polls. If every poll waited for a locked table, the server would run out of connections.
    """
    if connections[alias].vendor != "postgresql":
        yield
        return
    with transaction.atomic(using=alias):
        with connections[alias].cursor() as cursor:
            cursor.execute(f"SET LOCAL {setting} = {seconds * 1000:.0f}")
        yield
        # With ATOMIC_REQUESTS, this is a savepoint, and only its rollback ends the setting.
        transaction.set_rollback(True, using=alias)


# --- MariaDB and MySQL, which roll back silently ---

_BEGINNING = "idempotency_begun"

# The outermost atomic() blocks whose transaction began with this savepoint.
_marked: WeakSet[Any] = WeakSet()

_NO_SAVEPOINT = 1305


def mark_beginning(connection: BaseDatabaseWrapper) -> None:
    """Call this when a transaction for project code has begun.

    On MariaDB, it sets a savepoint for :func:`require_same_transaction`, unless the transaction is inside another one.
    """
    db.forget_schema(connection)
    if connection.vendor != "mysql":
        return
    blocks = db.read_nesting(connection).blocks
    if len(blocks) == 1:
        execute_unwrapped(connection, f"SAVEPOINT {_BEGINNING}")
        _marked.add(blocks[0])


def require_same_transaction(connection: BaseDatabaseWrapper) -> None:
    """Check that the open transaction is still the one that :func:`mark_beginning` has marked.

    InnoDB ends a deadlock by rolling back a whole transaction, and the next statement silently begins another one. Code
    that catches the error would lose its first writes and keep the later ones.

    :raises BrokenTransaction: the marked transaction has ended.
    """
    if connection.vendor != "mysql":
        return
    blocks, savepoints = db.read_nesting(connection)
    # Releasing our savepoint would release all later ones too. While there are any, a later call does the check.
    if not any(savepoints) and blocks and blocks[0] in _marked:
        release_savepoint(connection, lambda: execute_unwrapped(connection, f"RELEASE SAVEPOINT {_BEGINNING}"))
        mark_beginning(connection)


def release_savepoint(connection: BaseDatabaseWrapper, release: Callable[[], None]) -> None:
    """:raises BrokenTransaction: MariaDB does not find the savepoint, because the transaction has ended."""
    try:
        release()
    except OperationalError as error:
        if error.args[:1] != (_NO_SAVEPOINT,):
            raise
        logger.exception(
            "The transaction on %r has ended, and the code in it went on. Look for code that catches the error of a "
            "deadlock, or for a statement such as TRUNCATE, which has committed all writes before it.",
            connection.alias,
        )
        raise BrokenTransaction from error


def execute_unwrapped(connection: Any, statement: str) -> None:
    """Run a statement without the project's execute wrappers, whose own queries could break the transaction."""
    with connection.wrap_database_errors, closing(connection.connection.cursor()) as cursor:
        cursor.execute(statement)
