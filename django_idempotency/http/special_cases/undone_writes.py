"""Warn of a view that writes, and then returns a response for which its key rolls those writes back.

Without a key the writes stay, so the response may tell the client of rows that do not exist.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from django.db import Error as DatabaseFailure

from ...claims.claim import Claim, HandlerResult
from ...claims.transactional import TransactionalClaim
from ...core.contexts import contextmanager
from ...core.request_outcomes import RequestOutcome
from ...internals.django import db
from ...notices import log_once
from ...transactions.watching import _WRITTEN_TABLE as WRITTEN_TABLE, select_project_tables

_SAVEPOINT = re.compile(r"(?P<rollback>ROLLBACK TO )?SAVEPOINT (?P<name>\S+)")

_MOST_UNREAD = 50
"""Statements are read only when needed, because most requests succeed. The limit saves memory in a large import."""

_WARNING = "%s has returned a response for which its key rolled the view's writes back. Without a key, they stay."
_FACTS = "The response counts as {status}, and the view had written to {tables}."

_AFTER_REFUSAL = (
    "If they are meant to stay, set outcomes=OutcomeRules(by_status={{{status}: Decision.SEAL}}) in its policy. Each "
    "retry then gets that response, and a corrected request needs a new key."
)
_AFTER_SERVER_ERROR = (
    "Only if it is the same without a key, and no retry may run the view again, keep them by "
    "outcomes=OutcomeRules(by_status={{{status}: Decision.SEAL}})."
)
_AFTER_BROKEN_TRANSACTION = (
    "A failed query or save() has broken its transaction. If they are meant to stay, put it into "
    "`with transaction.atomic():`, and catch its error outside that block."
)
_AFTER_DATABASE_ERROR = (
    "A query has failed for a reason that may pass, so a retry runs the view again. If they must stay even then, write "
    "them in a middleware."
)

_are_repeated: ContextVar[bool] = ContextVar("idempotency_writes_are_repeated", default=False)


@contextmanager
def repeated_after_rollback() -> Iterator[None]:
    """Do not warn of the writes in this block, because this package makes them again after a rollback."""
    token = _are_repeated.set(True)
    try:
        yield
    finally:
        _are_repeated.reset(token)


class _ChangedTables(db.TransparentWrapper):
    """An execute wrapper that follows which tables the view has changed on one connection. It sends no query."""

    has_failed = False
    """Whether a statement has failed outside the view's own ``atomic()`` blocks."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.wrappers = db.wrappers_of(connection)
        self._depth = db.count_blocks(connection)
        self._earlier_failed_write = db.find_failed_write(connection)
        self._unread: list[tuple[object, int]] = []
        self._tables: dict[str, bool] = {}
        """For each changed table, whether the view has inserted into it."""
        self._at_savepoint: dict[str, dict[str, bool]] = {}

    def __call__(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
        try:
            result = execute(sql, params, many, context)
        except DatabaseFailure:
            self.has_failed |= db.count_blocks(self.connection) == self._depth
            raise
        if not _are_repeated.get():
            # From the driver's cursor, because the look-up through Django's wrapper is slow.
            self._unread.append((sql, context["cursor"].cursor.rowcount))
            if len(self._unread) > _MOST_UNREAD:
                self.find_tables()
        return result

    def find_tables(self) -> set[str]:
        """Read the statements so far, and return the tables that they have left changed."""
        for sql, rowcount in self._unread:
            if write := WRITTEN_TABLE.match(str(sql)):
                self._note_write(write, rowcount)
            elif savepoint := _SAVEPOINT.match(str(sql)):
                self._note_savepoint(savepoint)
        self._unread.clear()
        return set(self._tables)

    def _note_write(self, write: re.Match[str], rowcount: int) -> None:
        table = write["table"]
        # SQLite counts the rows of the ORM's statements with RETURNING only when they are read.
        is_uncounted = self.connection.vendor == "sqlite" and f'RETURNING "{table}".' in write.string
        if rowcount <= 0 and not is_uncounted:
            return
        has_inserted = self._tables.get(table, False)
        if write["delete"] and has_inserted:
            del self._tables[table]  # The view may have removed its own rows again.
        else:
            self._tables[table] = has_inserted or bool(write["insert"])

    def _note_savepoint(self, savepoint: re.Match[str]) -> None:
        if savepoint["rollback"]:
            self._tables = dict(self._at_savepoint.get(savepoint["name"], {}))
        else:
            self._at_savepoint[savepoint["name"]] = dict(self._tables)

    def is_broken_only_with_key(self) -> bool:
        """Otherwise the view has called ``set_rollback()``, or a block rolls back without a key too."""
        has_write_failed = db.find_failed_write(self.connection) is not self._earlier_failed_write
        return (self.has_failed or has_write_failed) and not self.connection.settings_dict["ATOMIC_REQUESTS"]


class ViewWrites:
    """Watches the transactions of a claim while its view runs. In PHASED mode, a response rolls nothing back."""

    def __init__(self, claim: Claim) -> None:
        self._watchers: list[_ChangedTables] = []
        if isinstance(claim, TransactionalClaim):
            for block in claim.transactions.blocks.values():
                watcher = _ChangedTables(block.connection)
                self._watchers.append(watcher)
                # Insert it first: when an execute_wrapper() block of the project exits, it removes the last wrapper.
                watcher.wrappers.insert(0, watcher)
        claim.after_end.append(self.stop)  # For a view that raises. Keeping the claim here would make a cycle.

    def stop(self) -> None:
        for watcher in self._watchers:
            if watcher in watcher.wrappers:
                watcher.wrappers.remove(watcher)

    def warn_if_undone(self, claim: Claim, result: HandlerResult, endpoint: str) -> None:
        """Call this after the claim has ended, because a log handler could break the transaction."""
        if claim.ended is None and not claim.health.marked_for_rollback:
            return
        advice = self._find_advice(claim, result)
        if advice is None:
            return
        tables = select_project_tables({table for watcher in self._watchers for table in watcher.find_tables()})
        if tables:
            details = f"{_FACTS} {advice}".format(status=result.status, tables=", ".join(tables))
            # Not warn_once(): the rehearsal finds undone writes by itself, and would list them twice.
            log_once(_WARNING, endpoint, example=details)

    def _find_advice(self, claim: Claim, result: HandlerResult) -> str | None:
        """Return None unless the key has rolled back what would have stayed without it."""
        if result.exception is not None:
            return None
        if claim.health.marked_for_rollback:
            is_by_key = any(watcher.is_broken_only_with_key() for watcher in self._watchers)
            return _AFTER_BROKEN_TRANSACTION if is_by_key else None
        if claim.ended is not RequestOutcome.RELEASED:
            return None
        if claim.health.had_operational_error:
            return _AFTER_DATABASE_ERROR
        return _AFTER_SERVER_ERROR if result.status >= 500 else _AFTER_REFUSAL
