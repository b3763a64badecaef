"""Find out what the transaction of ATOMIC_REQUESTS has done before the claim. In doubt, it holds something.

A claim in AT_MOST_ONCE mode commits a transaction that has only read, and then needs no second connection. Statements
are watched from the start of the request, because a decorator such as ``login_required`` runs before any protected
view, and because PostgreSQL does not tell which custom settings a transaction has changed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from enum import Flag, auto
from typing import Any

from django.core.signals import request_finished, request_started
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.dispatch import receiver

from ..core.contexts import contextmanager
from ..core.policy import SAFE_METHODS
from ..internals.django import db
from .state import is_begun
from .statements import adds_user, is_plain_read

_SAVES = ("INSERT INTO ", "UPDATE ", "DELETE FROM ", "SAVEPOINT ", "RELEASE SAVEPOINT ", "ROLLBACK TO SAVEPOINT ")


class Work(Flag):
    READS = 0
    SAVES = auto()
    NEW_USER = auto()
    OTHER = auto()
    """Such as a lock, a setting or a hook of ``on_commit``."""


class _Watcher(db.TransparentWrapper):
    block: object = None
    """The outermost ``atomic()`` block of the latest statement. A middleware may have had one before the view."""

    work = Work.READS

    def __call__(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
        self._note(context["connection"], str(sql))
        return execute(sql, params, many, context)

    def note_procedure(self, connection: BaseDatabaseWrapper, name: str, params: Any) -> None:  # noqa: ARG002
        self._note(connection, f"CALL {name}")

    def _note(self, connection: BaseDatabaseWrapper, sql: str) -> None:
        if blocks := db.find_blocks(connection):
            earlier = self.work if blocks[0] is self.block else Work.READS
            self.block, self.work = blocks[0], earlier | _classify(connection, sql)


def _classify(connection: BaseDatabaseWrapper, sql: str) -> Work:
    if sql.startswith(_SAVES):
        return Work.NEW_USER if adds_user(sql, connection.ops.quote_name) else Work.SAVES
    # django-tenants sets its schema again in each transaction.
    is_schema = sql.startswith("SET search_path") and hasattr(connection, "set_tenant")
    return Work.READS if is_schema or is_plain_read(sql) else Work.OTHER


def find_work(connection: Any) -> Work:
    watcher = _find_watcher(connection)
    hooks = Work.OTHER if db.hooks_of(connection) else Work.READS
    if watcher is None or watcher.block is not db.find_blocks(connection)[0]:
        # Code may use the driver directly. Only PostgreSQL can tell.
        return Work.OTHER if watcher is None or (connection.vendor == "postgresql" and is_begun(connection)) else hooks
    # At a stricter level, a read takes a snapshot that guards the view's writes. psycopg calls this level 2.
    level = connection.settings_dict["OPTIONS"].get("isolation_level", 2)
    return watcher.work | (hooks if level == 2 or str(level).lower() == "read committed" else Work.OTHER)


@contextmanager
def as_plain_read(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Do not count the savepoint and the timeout around a query of this package, which it rolls back itself."""
    watcher = _find_watcher(connection) if db.find_blocks(connection) else None
    work = find_work(connection) if watcher else Work.READS
    try:
        yield
    finally:
        if watcher:
            watcher.block, watcher.work = db.find_blocks(connection)[0], work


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
