"""Find out what a view has written that begins and ends its own transactions, as it does in AT_MOST_ONCE mode.

A write counts unless Django has rolled it back. If a connection is lost, its last statement or its COMMIT may have
succeeded, so those count too. Writes of other threads, and those that bypass Django's cursors, stay unseen.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.db import DataError, Error as DatabaseFailure, IntegrityError
from django.db.backends.base.base import BaseDatabaseWrapper

from ..internals.django.db_patches import Patches
from .errors import is_connection_failure
from .writes import Writes

# The log follows savepoints, so a transaction is noted as one. These statements are never sent.
_BEGIN = "SAVEPOINT idempotency_view"
_ROLLBACK = "ROLLBACK TO SAVEPOINT idempotency_view"


class CommittedWrites(Writes):
    """Ask ``outlast_rollback()`` once the view's transactions have ended."""

    had_operational_error = False
    """Whether a query has failed, as in a lock time-out. ``IntegrityError`` and ``DataError`` do not count."""

    def __init__(self) -> None:
        self._uncommitted: set[BaseDatabaseWrapper] = set()
        self._patches = Patches()
        super().__init__(in_transaction=())

    def stop(self) -> None:
        super().stop()
        self._patches.remove(has_failed=False)

    def __call__(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
        connection = context["connection"]
        if connection.autocommit:
            self._uncommitted.discard(connection)
        elif connection not in self._uncommitted:
            self._begin(connection)
        try:
            return super().__call__(execute, sql, params, many, context)
        except DatabaseFailure as error:
            self.had_operational_error |= not isinstance(error, IntegrityError | DataError)
            if is_connection_failure(error):
                self.note_statement(connection, sql)
            raise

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
