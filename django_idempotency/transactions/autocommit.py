"""Let what would be a transaction of its own without a key end like one, inside the transaction of the key.

Outside the view's own ``atomic()`` blocks, that is each write, and each block that Django enters without a savepoint,
as in ``delete()``, ``add()`` and ``bulk_create()``. Each gets a savepoint, so that it fails alone. PostgreSQL gets that
savepoint together with a statement of the view. Other databases undo only the failed statement by themselves.

A block of the view also takes its ``SET LOCAL`` with it, which could otherwise keep row-level security switched off.

A temporary error, such as a deadlock, still breaks the transaction, because the whole request must then be repeated.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from django.db import Error as DatabaseFailure
from django.db.transaction import TransactionManagementError

from ..internals.django import db
from ..internals.django.db_patches import Patches, observe, stop_observing
from ..internals.psycopg import IN_ERROR, IN_TRANSACTION, as_text, status_of
from .errors import is_connection_failure, is_in_broken_transaction, is_temporary
from .local_settings import Values, find_changed, read_values, write_values
from .own_sql import execute_unwrapped
from .writes import Writes

_WRITE = re.compile(r"\s*(/\*.*?\*/\s*)*(INSERT|UPDATE|DELETE|MERGE|WITH|CALL)\b", re.IGNORECASE | re.DOTALL)

Execute = Callable[..., Any]


class LikeAutocommit(db.TransparentWrapper):
    """An execute wrapper on the connection of a claim, from the start of its handler until ``stop``."""

    may_have_lost_writes = False
    """Whether a failure may have taken more than itself, as a deadlock does. Django's flag is set by others too."""

    def __init__(self, connection: Any, writes: Writes) -> None:
        self._connection, self._writes = connection, writes
        self._is_postgresql = connection.vendor == "postgresql"
        self._depth = db.count_blocks(connection)
        self._savepoint: str | None = None
        """The savepoint that we have given to the open block."""
        self._savepoints_named = 0
        self._unsent: list[str] = []
        """Statements on savepoints, which go with the next statement."""
        self._replaced: Values = {}
        """The settings as they were before a ``SET LOCAL`` in the open block."""
        self._patches = Patches()
        self._patches.wrap(connection, "savepoint_commit", self._release)
        self._patches.wrap(connection, "savepoint_rollback", self._roll_back)
        observe(connection, self._enter_block, self._forgive)
        wrappers = db.wrappers_of(connection)
        wrappers.insert(wrappers.index(writes) + 1, self)  # Writes must see the statement as the view has sent it.

    def stop(self) -> None:
        db.wrappers_of(self._connection).remove(self)
        stop_observing(self._connection)
        self._patches.remove(has_failed=False)

    # Statements.

    def __call__(self, execute: Execute, sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
        connection = self._connection
        is_in_block = db.count_blocks(connection) > self._depth
        savepoint = None
        if self._is_postgresql and not is_in_block and _WRITE.match(as_text(sql, connection)):
            savepoint = self._name_savepoint()
        if self._is_postgresql and is_in_block and not many:
            self._note_settings(sql, params)
        had_errors = db.had_errors(connection)
        try:
            return self._execute(execute, sql, params, many, context, savepoint=savepoint)
        except DatabaseFailure as error:
            if is_in_block and not self._savepoint:
                raise  # The view's own block rolls back.
            if _is_lasting(error):
                self._undo_statement(savepoint, had_errors=had_errors)
            else:
                self.may_have_lost_writes = True
            raise

    def _execute(
        self, execute: Execute, sql: Any, params: Any, many: bool, context: dict[str, Any], *, savepoint: str | None
    ) -> Any:
        unsent, self._unsent = self._unsent, []
        before = [*unsent, f"SAVEPOINT {savepoint}"] if savepoint else unsent
        if not before or status_of(self._connection) == IN_ERROR:
            return execute(sql, params, many, context)
        cursor = context["cursor"].cursor
        if self._may_join() and isinstance(sql, str) and not many and not getattr(cursor, "name", None):
            after = f"\n; RELEASE SAVEPOINT {savepoint}" if savepoint else ""  # The statement may end in a comment.
            try:
                result = execute(f"{'; '.join(before)}; {sql}{after}", params, many, context)
            except Exception:
                if status_of(self._connection) == IN_TRANSACTION:  # The driver has refused a value, and sent nothing.
                    self._unsent = unsent
                raise
            for _ in before:
                cursor.nextset()
            return result
        for statement in before:
            execute_unwrapped(self._connection, statement)
        result = execute(sql, params, many, context)
        if savepoint:
            self._unsent.append(f"RELEASE SAVEPOINT {savepoint}")
        return result

    def _name_savepoint(self) -> str:
        """PostgreSQL runs no part of a text that has a syntax error, not even the ``RELEASE`` at its start.

        A rollback to a name that was used before would then undo an earlier write. With a new name, it fails.
        Django drops the on_commit hooks that have the name of a savepoint, so earlier hooks must have another.
        """
        if self._is_postgresql:
            self._savepoints_named += 1
        return f"idempotency_{self._savepoints_named}_{len(db.hooks_of(self._connection))}"

    def _may_join(self) -> bool:
        connection = self._connection
        return db.wrappers_of(connection)[-1] is self and db.supports_multiple_statements(connection)

    def _undo_statement(self, savepoint: str | None, *, had_errors: bool) -> None:
        if savepoint and status_of(self._connection) == IN_ERROR:
            with suppress(DatabaseFailure):  # The transaction stays broken.
                execute_unwrapped(self._connection, f"ROLLBACK TO SAVEPOINT {savepoint}; RELEASE SAVEPOINT {savepoint}")
        if self._savepoint or status_of(self._connection) != IN_ERROR:
            db.set_errors(self._connection, had_errors)  # The error of a trigger, for example, is no outage.
        else:
            self.may_have_lost_writes = True

    def _forgive(self, error: BaseException) -> None:
        """Take back Django's verdict that a failed ``save()`` has broken the transaction."""
        connection = self._connection
        is_intact = not self.may_have_lost_writes and status_of(connection) != IN_ERROR
        if is_intact and db.count_blocks(connection) == self._depth and not is_in_broken_transaction(error):
            connection.set_rollback(False)

    # Blocks.

    def _enter_block(self) -> None:
        connection = self._connection
        is_outermost = db.count_blocks(connection) == self._depth + 1
        if is_outermost and db.lacks_savepoint(connection) and not db.cannot_commit(connection):
            self._savepoint = self._name_savepoint()
            db.give_savepoint(connection, self._savepoint)
            self._unsent.append(connection.ops.savepoint_create_sql(self._savepoint))
            self._writes.note_statement(connection, self._unsent[-1])

    def _roll_back(self, _connection: Any, roll_back: Callable[[str], None], savepoint: str) -> None:
        if savepoint == self._savepoint and self.may_have_lost_writes:
            self._savepoint = None
            raise TransactionManagementError  # Django then marks the whole transaction for rollback.
        try:
            roll_back(savepoint)
        except DatabaseFailure:  # After a deadlock, MariaDB has no savepoint left.
            self.may_have_lost_writes = True
            raise

    def _release(self, connection: Any, release: Callable[[str], None], savepoint: str) -> None:
        if savepoint != self._savepoint:
            release(savepoint)
        else:
            self._savepoint = None
            if self._unsent[-1:] == [connection.ops.savepoint_create_sql(savepoint)]:
                self._unsent.pop()  # The block has sent nothing.
            elif connection.vendor != "mysql":  # There, the next savepoint of that name replaces this one.
                self._unsent.append(connection.ops.savepoint_commit_sql(savepoint))
        if self._replaced and db.count_blocks(connection) == self._depth:
            replaced, self._replaced = self._replaced, {}
            write_values(connection, replaced)

    def _note_settings(self, sql: Any, params: Any) -> None:
        names = [name for name in find_changed(self._connection, sql, params) if name not in self._replaced]
        if names and not db.cannot_commit(self._connection):
            self._replaced |= read_values(self._connection, names)


def _is_lasting(error: DatabaseFailure) -> bool:
    return not (is_temporary(error) or is_connection_failure(error) or is_in_broken_transaction(error))
