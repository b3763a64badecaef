"""Find out whether the transaction of ATOMIC_REQUESTS has only read so far. In doubt, it has done more.

A claim in AT_MOST_ONCE mode can then commit that transaction, and needs no second connection. The statements are
watched from the start of the request, because a decorator such as ``login_required`` runs before any protected view,
and because PostgreSQL does not tell which custom settings a transaction has changed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from django.core.signals import request_finished, request_started
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.dispatch import receiver

from ..core.policy import SAFE_METHODS
from ..internals.django import db
from .state import is_begun

_READ_COMMITTED = ("read committed", 2)
"""As MariaDB and psycopg spell it. At a stricter level, a read takes a snapshot that guards the view's writes."""


class _Watcher(db.TransparentWrapper):
    block: object = None
    """The outermost ``atomic()`` block of the latest statement. A middleware may have had one before the view."""

    has_only_read = True

    def __call__(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
        self._note(context["connection"], sql)
        return execute(sql, params, many, context)

    def note_procedure(self, connection: BaseDatabaseWrapper, name: str, params: Any) -> None:  # noqa: ARG002
        self._note(connection, f"CALL {name}")

    def _note(self, connection: BaseDatabaseWrapper, sql: object) -> None:
        blocks = db.find_blocks(connection)
        if blocks and blocks[0] is not self.block:
            self.block, self.has_only_read = blocks[0], True
        if blocks and self.has_only_read:
            from .statements import is_plain_read  # A worker without ATOMIC_REQUESTS starts faster without it.

            self.has_only_read = isinstance(sql, str) and is_plain_read(sql)


def has_only_read(connection: Any) -> bool:
    """Return whether a COMMIT would end no lock, setting or snapshot, and would keep no write and run no hook."""
    watcher = _find_watcher(connection)
    if watcher is None or db.hooks_of(connection):
        return False
    if watcher.block is not db.find_blocks(connection)[0]:
        return connection.vendor != "postgresql" or not is_begun(connection)  # Code may use the driver directly.
    level = connection.settings_dict["OPTIONS"].get("isolation_level", "read committed")
    return watcher.has_only_read and level in _READ_COMMITTED


def _find_watcher(connection: BaseDatabaseWrapper) -> _Watcher | None:
    return next((each for each in db.wrappers_of(connection) if isinstance(each, _Watcher)), None)


def _list_connections() -> list[BaseDatabaseWrapper]:
    return [connections[alias] for alias, entry in connections.settings.items() if entry["ATOMIC_REQUESTS"]]


@receiver(request_started)
def _start_watching(environ: Mapping[str, Any] | None = None, scope: Mapping[str, Any] | None = None, **_: Any) -> None:
    method = environ.get("REQUEST_METHOD") if environ else (scope or {}).get("method")
    for connection in _list_connections():
        if method not in SAFE_METHODS and _find_watcher(connection) is None:
            db.report_procedures()
            db.wrappers_of(connection).insert(0, _Watcher())  # An execute_wrapper() block removes the last one.


@receiver(request_finished)
def stop_watching(**_: Any) -> None:
    for connection in _list_connections():
        if watcher := _find_watcher(connection):
            db.wrappers_of(connection).remove(watcher)
