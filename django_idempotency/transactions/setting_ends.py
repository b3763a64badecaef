"""End a ``SET LOCAL`` where it would end without a key. If it lasted longer, row-level security might stay off.

Say that a view sends an UPDATE outside any block, and an execute wrapper puts ``SET LOCAL app.user = 'ann'`` in front.
Without a key, that setting ends with the UPDATE. In the key's transaction it would stay, so ``execute`` does this:

1. It passes the UPDATE to the wrappers, and notes that they have added ``app.user``, whose value was empty before.
2. It asks the wrappers, once, whether they would add that setting again. They get a pretended rollback and a write
   that changes nothing. This wrapper adds ``app.user`` to that write too, so the setting is *repeated*.
3. It gives ``app.user`` its earlier value.
4. It pretends another rollback, so that a wrapper which remembers what it has set knows that its setting is gone.

In a block, steps 3 and 4 wait for the end of the view's outermost block, and also end what the view itself has set
there. What the view sets outside any block stays.

A wrapper that adds nothing in step 2 relies on its value for the whole transaction. Such a *lasting* setting ends only
when a wrapper is removed from the connection, or when the write or block to which it was added fails. A setting from
before the view, as one that a wrapper has added to the claim, never ends, because it may be the tenant.
"""

from functools import partial
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from ..internals.django import db
from ..internals.django.db import Execute
from ..internals.django.db_patches import save_rows
from ..internals.psycopg import Params, as_text
from .state import can_send
from .statements import may_write
lazy from .added_settings import PRETENDED_ROLLBACK, AddedSettings
lazy from .local_settings import Values, find_changed, may_change, note_values, write_values

# Both change nothing, and need no privilege.
_SOME_READ = "SELECT 1"
_SOME_WRITE = "UPDATE pg_catalog.pg_settings SET setting = setting WHERE false"


class SettingEnds:
    """Follows the local settings of one connection to PostgreSQL, from the start of a handler."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection
        self._depth = db.count_blocks(connection)
        self._added: AddedSettings | None = None
        """Set while a statement passes through the wrappers. Any other statement then comes from a wrapper."""
        self._replaced: Values = {}
        """The earlier values of the settings that end with the open block, or else with the present statement."""
        self._repeated: set[str] = set()
        """The names of the settings that a wrapper is known to set again after a rollback."""
        self._lasting: Values = {}
        """The earlier values of the settings that a wrapper sets only once."""
        self._wrappers_of_lasting: list[Execute] = []

    def may_act(self) -> bool:
        """Return whether every statement must go through ``execute``, and not just a ``SET LOCAL`` inside a block."""
        return bool(self._lasting) or db.has_other_wrappers(self._connection)

    def execute(self, execute: Execute, sql: object, params: Params, many: bool, context: dict[str, Any]) -> object:
        connection = self._connection
        if self._lasting:
            self._end_lasting()
        if self._added:  # A wrapper sends a statement of its own.
            return db.add_innermost_wrapper(execute, self._added.watch)(sql, params, many, context)

        text = as_text(sql, connection)
        params = list(params or ()) if many and may_change(text) else params  # An iterator can be read only once.
        own = self._find_names(sql, params, many)
        if self._is_in_block():
            note_values(connection, own, self._replaced)
        added = self._added = AddedSettings(connection, self._find_names)
        if db.has_other_wrappers(connection):
            known = self._repeated & self._replaced.keys()  # An earlier statement of the block has read their values.
            execute = db.add_innermost_wrapper(execute, partial(added.watch, ignored=own | known))
        has_failed = True
        try:
            result = execute(sql, params, many, context)
            has_failed = False
            ends_settings = (added.names or self._replaced) and not self._is_in_block()
            if ends_settings and getattr(context["cursor"].cursor, "name", None):
                save_rows(context["cursor"])  # The server computes the rows of iterator() only when they are fetched.
            return result
        finally:
            self._added = None
            self._finish(text, added, has_failed=has_failed)

    def note_set_config(self, params: Params) -> None:
        """Note a ``callproc("set_config", ...)``, which bypasses execute wrappers."""
        if self._is_in_block():
            names = self._find_names("SELECT set_config(%s, %s, %s)", params, many=False)
            note_values(self._connection, names, self._replaced)

    def end(self, *, has_failed: bool = False) -> None:
        """Give the settings their earlier values, unless a block or a statement is still open.

        :param has_failed: the statement has failed, and its settings were undone by a rollback that no wrapper saw.
        """
        if self._replaced and not self._is_in_block() and not self._added and can_send(self._connection):
            replaced, self._replaced = self._replaced, {}
            if write_values(self._connection, replaced) or has_failed:
                self._show_wrappers(PRETENDED_ROLLBACK)

    def set_for_commit(self) -> None:
        """Let the wrappers add their settings once more, because deferred triggers, as for an audit, fire at COMMIT."""
        if self._repeated and can_send(self._connection):
            self._show_wrappers(_SOME_WRITE)

    def _finish(self, statement: str, added: AddedSettings, *, has_failed: bool) -> None:
        """Sort what the wrappers have added to a statement into repeated and lasting settings, and end the former."""
        if has_failed:  # The failed query has not returned the earlier values, but its rollback has restored them.
            note_values(self._connection, added.names, added.earlier)
        if (new := added.earlier.keys() - self._repeated) and can_send(self._connection):
            self._learn_repeated(new, statement)
            for name in new - self._repeated:
                self._lasting.setdefault(name, added.earlier.pop(name))
                self._wrappers_of_lasting = db.find_other_wrappers(self._connection)
        replaced = self._replaced = added.earlier | self._replaced
        self.end(has_failed=has_failed)
        if statement.startswith("SAVEPOINT "):  # A rollback of this block revives them, so they end again with it.
            self._replaced = replaced

    def _learn_repeated(self, names: set[str], statement: str) -> None:
        """Ask whether the wrappers add these settings again after a rollback, to a statement of the same kind."""
        self._repeated |= self._show_wrappers(PRETENDED_ROLLBACK)
        if not statement.lstrip().upper().startswith("SELECT") or may_write(statement):
            # A SAVEPOINT gets this probe too, because pghistory takes it for a write.
            self._repeated |= self._show_wrappers(_SOME_WRITE)
        if not may_write(statement) and not names <= self._repeated:
            self._repeated |= self._show_wrappers(_SOME_READ)

    def _show_wrappers(self, statement: str) -> set[str]:
        """Pass a statement of ours through the project's wrappers. Return the names of the settings that they add."""
        wrappers = db.find_other_wrappers(self._connection)
        if not wrappers:
            return set()
        added = self._added = AddedSettings(self._connection, self._find_names)
        try:
            db.execute_through(self._connection, [*wrappers, added.pretend_rollback], statement)
        finally:
            self._added = None
        return added.names

    def _end_lasting(self) -> None:
        wrappers = db.wrappers_of(self._connection)
        if any(each not in wrappers for each in self._wrappers_of_lasting):
            self._replaced, self._lasting = self._replaced | self._lasting, {}
            self.end()

    def _is_in_block(self) -> bool:
        return db.count_blocks(self._connection) > self._depth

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
