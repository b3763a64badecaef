"""Raise the version of a row that was changed without it, as by ``QuerySet.update()``.

Raising it for each write would break code that compares the version by itself. So the row is read before each
transaction that writes to its table, and compared at the end. It is read by SQL, because a sweeper knows no model.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from typing import Any

from django.db import DatabaseError, connections, transaction

from ..internals.django import db
from ..storage.errors import is_temporary
from .reservations import Reservation

logger = logging.getLogger("django_idempotency")

_WRITE = re.compile(r"\s*(/\*.*?\*/\s*)?(INSERT|UPDATE|DELETE|MERGE|REPLACE|WITH|CALL)\b", re.IGNORECASE | re.DOTALL)


class WatchedRow:
    """An execute wrapper on the connection of the row, while it is used as a context manager."""

    has_written = False
    """Whether the connection has written to any table."""

    def __init__(self, reservation: Reservation) -> None:
        self.reservation = reservation
        self._connection = connections[reservation.alias]
        self._table_name = re.compile(rf"(?<!\w){re.escape(reservation.table)}(?!\w)")
        self._contents: dict[int, object] = {}
        """For each version, what a client may have read with it first."""
        self._noted_in: list[Any] = []
        """The outermost block in which the row was last read. Nobody sees what it writes before it ends."""
        self._is_own_statement = False

    def __enter__(self) -> WatchedRow:  # noqa: PYI034 - Python 3.10 has no Self
        db.wrappers_of(self._connection).insert(0, self)
        return self

    def __exit__(self, *error: object) -> None:
        db.wrappers_of(self._connection).remove(self)

    def __call__(self, execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        block = db.find_blocks(self._connection)[:1]
        if not block:
            self._noted_in = []
        if not self._is_own_statement and _WRITE.match(str(sql)):
            self.has_written = True
            if self._table_name.search(str(sql)) and not (block and block == self._noted_in):
                self._noted_in = block
                self._note()
        return execute(sql, *arguments)

    def spend(self, version: int | None) -> None:
        """Let the row not keep this version, even if it is unchanged."""
        if version is not None:
            self._contents[version] = None

    def raise_if_changed(self) -> bool:
        """Return whether the version had to be raised."""
        if not self._contents:
            return False
        version, content = self.read()
        if version is None or self._contents.get(version, content) == content:
            return False
        self._execute("UPDATE {table} SET {version} = {version} + 1 WHERE {row} AND {version} = %s", version)
        return True

    def read(self) -> tuple[int | None, object]:
        """Return the version and the content of the row, or None twice if it is gone."""
        row = self._execute("SELECT {version}, {table}.* FROM {table} WHERE {row}")
        return (row[0], row[1:]) if row else (None, None)

    def _note(self) -> None:
        if self._connection.vendor == "sqlite":
            # SQLite waits for other writers only if a transaction begins with a write. This one matches no row.
            self._execute("UPDATE {table} SET {version} = 0 WHERE {row} AND {version} IS NULL")
        version, content = self.read()
        if version is not None:
            self._contents.setdefault(version, content)

    def _execute(self, template: str, *arguments: int) -> Any:
        reservation = self.reservation
        quote = self._connection.ops.quote_name
        statement = template.format(
            table=".".join(quote(name) for name in (reservation.schema, reservation.table) if name),
            version=quote(reservation.column),
            row=" AND ".join(f"{quote(column)} = %s" for column in reservation.primary_key),
        )
        self._is_own_statement = True
        try:
            with transaction.atomic(using=reservation.alias), self._connection.cursor() as cursor:
                cursor.execute(statement, [*reservation.primary_key.values(), *arguments])
                return cursor.fetchone() if cursor.description else None
        except DatabaseError as error:
            if is_temporary(error) or db.cannot_commit(self._connection):
                raise
            # A deployment may have renamed the table. That must not keep a payment from being booked.
            logger.exception("The version in %s could not be raised.", reservation.table)
            return None
        finally:
            self._is_own_statement = False
