"""End a ``SET LOCAL`` where it would end without a key. If it lasted longer, row-level security might stay off.

A setting ends with the view's outermost ``atomic()`` block. Outside any block, a setting that an execute wrapper adds
ends with its statement, and a setting that the view sends stays.

A wrapper may remember what it has set, and not send it again. So whenever we end settings, we pass a ROLLBACK TO
SAVEPOINT through the wrappers, which tells them that their settings may be gone. If a wrapper does not set its value
again even then, it relies on the value for the whole transaction. Such a *lasting* setting ends only when a wrapper is
removed from the connection, or when the write or block to which it was added fails.
"""

from functools import partial
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from ..internals.django import db
from ..internals.django.db import Execute
from ..internals.django.db_patches import save_rows
from ..internals.psycopg import Params, as_text
from .own_sql import execute_unwrapped
from .state import is_busy
from .statements import may_write
lazy from .local_settings import Values, find_changed, may_change, read_values, write_values

_SAVEPOINT = "idempotency_settings"

# Both change nothing, and need no privilege.
_SOME_READ = "SELECT 1"
_SOME_WRITE = "UPDATE pg_catalog.pg_settings SET setting = setting WHERE false"


class SettingEnds:
    """Follows the local settings of one connection to PostgreSQL, from the start of a handler."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection
        self._depth = db.count_blocks(connection)
        self._is_in_wrappers = False
        """Whether a statement is passing through the wrappers. Any other statement then comes from a wrapper."""
        self._replaced: Values = {}
        """The earlier values of the settings that end with the open block, or else with the present statement."""
        self._added: Values = {}
        """The earlier values of the settings that wrappers have added to the present statement."""
        self._repeated: set[str] = set()
        """The names of the settings that a wrapper is known to set again after a rollback."""
        self._lasting: Values = {}
        """The earlier values of the settings that a wrapper sets only once."""
        self._wrappers_of_lasting: list[Execute] = []

    def may_act(self) -> bool:
        """Return whether every statement must go through ``execute``, and not just a ``SET LOCAL`` inside a block."""
        return bool(self._lasting) or db.has_other_wrappers(self._connection)

    def execute(self, execute: db.Execute, sql: object, params: Params, many: bool, context: dict[str, Any]) -> object:
        connection = self._connection
        if self._lasting:
            self._end_lasting()
        text = as_text(sql, connection)
        params = list(params or ()) if many and may_change(text) else params  # An iterator can be read only once.
        own = set() if self._is_in_wrappers else self._find_names(sql, params, many)
        if self._is_in_block():
            self._note(own, self._replaced)
        if self._is_in_wrappers or db.has_other_wrappers(connection):
            execute = db.add_innermost_wrapper(execute, partial(self._watch, own=own))
        if self._is_in_wrappers:
            return execute(sql, params, many, context)
        self._is_in_wrappers = has_failed = True
        try:
            result = execute(sql, params, many, context)
            has_failed = False
            ends_settings = (self._added or self._replaced) and not self._is_in_block()
            if ends_settings and getattr(context["cursor"].cursor, "name", None):
                save_rows(context["cursor"])  # The server computes the rows of iterator() only when they are fetched.
            return result
        finally:
            self._is_in_wrappers = False
            self._sort_added(text)
            if not text.startswith("SAVEPOINT "):  # If we ended settings now, this block's rollback would revive them.
                self.end(has_failed=has_failed)

    def note_set_config(self, params: Params) -> None:
        """Note a ``callproc("set_config", ...)``, which bypasses execute wrappers."""
        if self._is_in_block():
            self._note(self._find_names("SELECT set_config(%s, %s, %s)", params, many=False), self._replaced)

    def end(self, *, has_failed: bool = False) -> None:
        """Give the settings their earlier values, unless a block or a statement is still open.

        :param has_failed: the statement has failed, and its settings were undone by a rollback that no wrapper saw.
        """
        if self._replaced and not self._is_in_block() and not self._is_in_wrappers and self._can_send():
            replaced, self._replaced = self._replaced, {}
            if write_values(self._connection, replaced) or has_failed:
                self._show_rollback()

    def _is_in_block(self) -> bool:
        return db.count_blocks(self._connection) > self._depth

    def _can_send(self) -> bool:
        return not db.cannot_commit(self._connection) and not is_busy(self._connection)

    def _find_names(self, sql: object, params: Params, many: bool) -> set[str]:
        names: set[str] = set()
        if not may_change(as_text(sql, self._connection)):
            return names
        try:
            for each in (params or ()) if many else [params]:
                names.update(find_changed(self._connection, sql, each))
        except TransactionManagementError:
            if self._is_in_block():  # Outside a block, a set_config() with computed arguments is allowed, and stays.
                raise
        return names

    def _note(self, names: set[str], earlier: Values) -> None:
        if (new := names - earlier.keys()) and self._can_send():
            earlier |= read_values(self._connection, new)

    # What wrappers add.

    def _watch(
        self, execute: db.Execute, sql: object, params: Params, many: bool, context: dict[str, Any], *, own: set[str]
    ) -> object:
        text = as_text(sql, self._connection)
        if may_change(text):
            params = list(params or ()) if many else params
            known = self._repeated & self._replaced.keys()  # An earlier statement of the block has read their values.
            self._note(self._find_names(sql, params, many) - own - known, self._added)
        return execute(sql, params, many, context)

    def _sort_added(self, text: str) -> None:
        """Sort the settings that wrappers have added to this statement: they either end with it, or are lasting."""
        added, self._added = self._added, {}
        if added.keys() - self._repeated and self._can_send():
            self._repeated |= self._find_repeated(_SOME_WRITE if may_write(text) else _SOME_READ)
            for name in added.keys() - self._repeated:
                self._lasting.setdefault(name, added.pop(name))
                self._wrappers_of_lasting = db.find_other_wrappers(self._connection)
        self._replaced = added | self._replaced

    def _find_repeated(self, statement: str) -> set[str]:
        """Return the settings that the wrappers add to a statement after a rollback."""
        repeated = self._show_rollback()
        return repeated | self._send_through_wrappers(statement)

    def _end_lasting(self) -> None:
        wrappers = db.wrappers_of(self._connection)
        if any(each not in wrappers for each in self._wrappers_of_lasting):
            self._replaced, self._lasting = self._replaced | self._lasting, {}
            self.end()

    def _show_rollback(self) -> set[str]:
        """Pass a harmless ROLLBACK TO SAVEPOINT through the wrappers. Return the names of the settings they add."""
        if not db.has_other_wrappers(self._connection):
            return set()
        execute_unwrapped(self._connection, f"SAVEPOINT {_SAVEPOINT}")
        names = self._send_through_wrappers(f"ROLLBACK TO SAVEPOINT {_SAVEPOINT}")
        execute_unwrapped(self._connection, f"RELEASE SAVEPOINT {_SAVEPOINT}")
        return names

    def _send_through_wrappers(self, statement: str) -> set[str]:
        """Return the names of the settings that the wrappers add."""
        self._is_in_wrappers = True
        try:
            wrappers = [*db.find_other_wrappers(self._connection), partial(self._watch, own=set())]
            db.execute_through(self._connection, wrappers, statement)
            return set(self._added)
        finally:
            self._is_in_wrappers, self._added = False, {}
