"""Warn of a view that writes after its operation has returned."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from django.db import connections

from ..core.scope import endpoint_of
from ..internals.django import db
from ..notices import warn_once
from ..transactions.watching import find_written_table, select_project_tables, watch_connections

LATE_WRITE = "after its operation had returned"
"""The test kit finds the warning by these words."""

_WARNING = (
    f"%s wrote to the table %s {LATE_WRITE}. A sweeper runs only the operation, so it would skip that write, and the "
    "retry would get the recorded response. That may be harmless, as for an audit row. If the write must not be lost, "
    'move it into the function of op.finish. If a framework makes it, see the guide "Make an existing checkout safe".'
)


class LateWrites(db.TransparentWrapper):
    """An execute wrapper on each connection, from the end of an operation to the end of its view."""

    def __init__(self) -> None:
        self._tables: set[str] = set()
        self._watching = ExitStack()
        self._has_view_ended = False

    def __call__(self, execute: Callable[..., Any], sql: object, *others: Any) -> Any:
        result = execute(sql, *others)
        if table := find_written_table(sql):
            self._tables.add(table)
        return result

    def start(self) -> None:
        if not self._has_view_ended:  # A template may call the operation, and nothing would stop the watch then.
            self._watching.enter_context(watch_connections(self, connections))

    def stop(self) -> None:
        self._has_view_ended = True
        self._watching.close()

    def warn_if_written(self, scope: str) -> None:
        for table in select_project_tables(self._tables):
            endpoint = endpoint_of(scope)
            warn_once(endpoint, _WARNING, endpoint, table)
