"""Read records until a deadline, at which the database itself ends the query."""

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager

from django.db import Error as DatabaseFailure, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.contexts import contextmanager
from ..models import IdempotencyKey
from ..storage.ages import Keys
from ..transactions import sqlstates
from ..transactions.errors import sqlstate
from ..transactions.own_sql import time_limit

_SHORTEST = 0.5  # seconds. The limit also applies to the statements that take it back.
_LONGEST = 7 * 24 * 3600  # PostgreSQL counts milliseconds in 32 bits.

_SQLITE_STEPS = 10_000  # After so many steps of a query, SQLite asks whether to go on.


def read_in_time(records: Keys, deadline: float | None) -> list[IdempotencyKey] | None:
    """Return None if the time runs out. The deadline is by ``time.monotonic()``."""
    if deadline is None:
        return list(records)
    left = deadline - time.monotonic()
    if left <= 0:
        return None
    try:
        with _limit_statements(connections[records.db], min(max(left, _SHORTEST), _LONGEST)):
            return list(records)
    except DatabaseFailure as error:
        if sqlstate(error) == sqlstates.QUERY_CANCELED or str(error) == "interrupted":  # The latter is SQLite's.
            return None
        raise


def _limit_statements(connection: BaseDatabaseWrapper, seconds: float) -> AbstractContextManager[None]:
    if connection.vendor == "sqlite":
        return _interrupt_after(connection, seconds)
    if connection.vendor != "mysql":
        return time_limit(connection.alias, "statement_timeout", seconds)
    if connection.mysql_is_mariadb:  # type: ignore[attr-defined]
        return _set_variable(connection, "max_statement_time", seconds)
    return _set_variable(connection, "max_execution_time", round(seconds * 1000))


@contextmanager
def _interrupt_after(connection: BaseDatabaseWrapper, seconds: float) -> Iterator[None]:
    end = time.monotonic() + seconds
    connection.ensure_connection()
    connection.connection.set_progress_handler(lambda: time.monotonic() > end, _SQLITE_STEPS)
    try:
        yield
    finally:
        connection.connection.set_progress_handler(None, 0)


@contextmanager
def _set_variable(connection: BaseDatabaseWrapper, name: str, value: float) -> Iterator[None]:
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT @@SESSION.{name}")
        (before,) = cursor.fetchone()
        cursor.execute(f"SET SESSION {name} = %s", [value])
        try:
            yield
        finally:
            cursor.execute(f"SET SESSION {name} = %s", [before])
