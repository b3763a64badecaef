"""Find out which settings the project's execute wrappers add to a statement. ``setting_ends.py`` ends them."""

from collections.abc import Callable, Set as AbstractSet
from functools import partial
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from ..internals.django.db import Execute
from ..internals.psycopg import Params, as_text, find_joinable
from .local_settings import Values, execute_comparing, may_change, note_values, write_values
from .own_sql import execute_unwrapped
from .state import can_send

_SAVEPOINT = "SAVEPOINT idempotency_settings"
PRETENDED_ROLLBACK = f"ROLLBACK TO {_SAVEPOINT}"


class AddedSettings:
    """What the wrappers add to one statement, in its query or in queries of their own.

    ``watch`` and ``pretend_rollback`` are execute wrappers, which must come after all others.
    """

    def __init__(self, connection: BaseDatabaseWrapper, find_names: Callable[[object, Params, bool], set[str]]) -> None:
        self._connection, self._find_names = connection, find_names
        self.names: set[str] = set()
        self.earlier: Values = {}
        """Their earlier values. A setting that is known to be unchanged is left out, because it needs no end."""

    def watch(
        self,
        execute: Execute,
        sql: object,
        params: Params,
        many: bool,
        context: dict[str, Any],
        *,
        ignored: AbstractSet[str] = frozenset(),
    ) -> object:
        connection = self._connection
        if not may_change(as_text(sql, connection)):
            return execute(sql, params, many, context)
        params = list(params or ()) if many else params  # An iterator can be read only once.
        names = self._find_names(sql, params, many) - ignored
        self.names |= names
        unread = names - self.earlier.keys()
        cursor = None if many else find_joinable(context["cursor"].cursor)
        if unread and cursor and can_send(connection):
            return execute_comparing(cursor, sorted(unread), partial(execute, sql, params, many, context), self.earlier)
        note_values(connection, unread, self.earlier)
        return execute(sql, params, many, context)

    def pretend_rollback(
        self, execute: Execute, sql: object, params: Params, many: bool, context: dict[str, Any]
    ) -> object:
        """Spare the round trips of ``PRETENDED_ROLLBACK``, but leave the settings as a real rollback would."""
        connection = self._connection
        _, rollback, rest = as_text(sql, connection).partition(PRETENDED_ROLLBACK)
        if not rollback:
            return self.watch(execute, sql, params, many, context)
        self.names |= self._find_names(sql, params, many)
        if self.earlier:  # A wrapper has sent these before the rollback, which would undo them.
            write_values(connection, self.earlier)
        if ";" not in rest:
            return context["cursor"].cursor
        # A wrapper has appended a statement, which may set its tenant again. So this query must really run.
        execute_unwrapped(connection, _SAVEPOINT)
        result = execute(sql, params, many, context)
        execute_unwrapped(connection, f"RELEASE {_SAVEPOINT}")
        return result
