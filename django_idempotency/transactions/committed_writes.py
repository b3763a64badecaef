"""Find out what a view has written that begins and ends its own transactions, as it does in AT_MOST_ONCE mode.

A write counts unless Django has rolled it back. If a connection is lost, its last statement or its COMMIT may have
succeeded, so those count too. Writes of other threads stay unseen, as do those that bypass Django's cursors on MariaDB
and MySQL.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from django.db import DataError, Error as DatabaseFailure, IntegrityError
from django.db.backends.base.base import BaseDatabaseWrapper

from ..internals.django.db_patches import Patches
from ..internals.psycopg_cursors import report_statements
from .errors import is_connection_failure
from .writes import Writes, count_changed_rows

# The log follows savepoints, so a transaction is noted as one. These statements are never sent.
_BEGIN = "SAVEPOINT idempotency_view"
_ROLLBACK = "ROLLBACK TO SAVEPOINT idempotency_view"


class CommittedWrites(Writes):
    """Ask ``have_lasting_effect()`` once the view's transactions have ended."""

    had_operational_error = False
    """Whether a query has failed, as in a lock time-out. ``IntegrityError`` and ``DataError`` do not count."""

    def __init__(self) -> None:
        self._uncommitted: set[BaseDatabaseWrapper] = set()
        self._patches = Patches()
        self._is_executing = False
        self._drivers: dict[Any, Callable[[], None]] = {}  # What stops the reports of each connection of psycopg.
        self._changed_rows: dict[BaseDatabaseWrapper, int] = {}  # SQLite's count before the view.
        super().__init__(in_transaction=())

    def watch(self, connection: BaseDatabaseWrapper) -> None:
        super().watch(connection)
        driver = connection.connection
        if connection.vendor == "sqlite":
            self._changed_rows.setdefault(connection, count_changed_rows(connection))
        elif connection.vendor == "postgresql" and driver is not None and driver not in self._drivers:
            self._drivers[driver] = report_statements(driver, partial(self._note_unwrapped, connection))

    def stop(self) -> None:
        super().stop()
        self._patches.remove(has_failed=False)
        while self._drivers:
            self._drivers.popitem()[1]()

    def __call__(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
        connection = context["connection"]
        self._follow_transaction(connection)
        self._is_executing = True
        try:
            return super().__call__(execute, sql, params, many, context)
        except DatabaseFailure as error:
            self.had_operational_error |= not isinstance(error, IntegrityError | DataError)
            if is_connection_failure(error):
                self.note_statement(connection, sql)
            raise
        finally:
            self._is_executing = False

    def have_lasting_effect(self) -> bool:
        if super().have_lasting_effect():
            return True
        changed = [each for each, before in self._changed_rows.items() if count_changed_rows(each) > before]
        return not all(self._log_of(each).has_seen_write for each in changed)

    def _note_unwrapped(self, connection: BaseDatabaseWrapper, sql: Any) -> None:
        if not self._is_executing:
            self._follow_transaction(connection)
            self.note_statement(connection, sql)

    def _follow_transaction(self, connection: BaseDatabaseWrapper) -> None:
        if connection.autocommit:
            self._uncommitted.discard(connection)
        elif connection not in self._uncommitted:
            self._begin(connection)

    def _begin(self, connection: BaseDatabaseWrapper) -> None:
        self._uncommitted.add(connection)
        self.note_statement(connection, _BEGIN)
        # COMMIT and ROLLBACK pass no execute wrapper.
        self._patches.wrap(connection, "commit", self._commit)
        self._patches.wrap(connection, "rollback", self._roll_back)

    def _commit(self, connection: BaseDatabaseWrapper, commit: Callable[[], None]) -> None:
        self._uncommitted.discard(connection)  # First: a COMMIT that raises may have succeeded.
        commit()

    def _roll_back(self, connection: BaseDatabaseWrapper, roll_back: Callable[[], None]) -> None:
        roll_back()
        if connection in self._uncommitted:
            self._uncommitted.discard(connection)
            self.note_statement(connection, _ROLLBACK)
