"""The cursors that ``QuerySet.iterator()`` leaves open on PostgreSQL if it is not read to its end.

They end with their transaction. Django closes them again when the garbage collector finds the iterator, perhaps in
another request. That statement fails, and silently breaks the transaction of that request. Or it waits for ever for a
lock of the driver that its own thread holds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any
from weakref import WeakSet

from django.db.backends.base.base import BaseDatabaseWrapper


class OpenCursors:
    """Notes the cursors that the code under a claim opens."""

    def __init__(self) -> None:
        self._cursors: WeakSet[Any] = WeakSet()
        self._watched: list[tuple[Any, Callable[[], Any] | None]] = []

    def watch(self, connections: Iterable[BaseDatabaseWrapper]) -> None:
        # Not by execute_wrapper(), which would keep statements from sharing a round trip.
        for connection in connections:
            if connection.vendor == "postgresql":
                self._watched.append((connection, vars(connection).get("chunked_cursor")))
                vars(connection)["chunked_cursor"] = partial(self._open, connection.chunked_cursor)

    def _open(self, open_cursor: Callable[[], Any]) -> Any:
        cursor = open_cursor()
        self._cursors.add(cursor)
        return cursor

    def leave_to_transaction(self) -> None:
        """Let ``close()`` send no statement from now on. Call this before their transaction ends."""
        for cursor in self._cursors:
            from psycopg import Cursor  # It is not installed for other databases.

            if not cursor.withhold:  # Otherwise it was opened outside a transaction, and stays until it is closed.
                cursor.close = partial(Cursor.close, cursor.cursor)

    def stop_watching(self) -> None:
        self.leave_to_transaction()
        while self._watched:
            connection, before = self._watched.pop()
            vars(connection).pop("chunked_cursor", None)
            if before is not None:  # That of an outer claim, or of a profiler.
                vars(connection)["chunked_cursor"] = before
