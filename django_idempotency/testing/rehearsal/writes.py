"""Notice the writes of a view that would have stayed without a key."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from django.db import connections

from ...claims.atomic import TransactionalClaim
from ...claims.claim import find_current_claim
from ...internals.django import db

_WRITE = re.compile(r"\s*(?:INSERT[A-Z ]*? INTO|UPDATE|DELETE FROM)\s+[`\"]?(?P<table>\w+)", re.IGNORECASE)
_ROLLBACK = re.compile(r"ROLLBACK TO SAVEPOINT\s+[`\"]?(?P<savepoint>\w+)")


class _Write(NamedTuple):
    alias: str
    table: str
    savepoints: tuple[Any, ...]
    claim: TransactionalClaim


class Writes:
    def __init__(self) -> None:
        self._writes: list[_Write] = []

    def note(self, sql: str, connection: Any, rowcount: int) -> None:
        """Call this after each statement."""
        claim = find_current_claim()
        while claim is not None and claim.outer is not None:
            claim = claim.outer
        # Once the claim is ending, a rollback is this package's, and not the view's.
        if not isinstance(claim, TransactionalClaim) or claim.patches.is_ending:
            return
        if rollback := _ROLLBACK.match(sql):
            self._writes = [each for each in self._writes if rollback["savepoint"] not in each.savepoints]
        write = _WRITE.match(sql)
        if write is None or connection.alias not in claim.transactions.blocks:
            return
        has_changed_rows = rowcount != 0 or "RETURNING" in sql  # SQLite counts those rows only when they are read.
        if has_changed_rows and not write["table"].startswith(("idempotency_key", "django_session")):
            _blocks, savepoints = db.read_nesting(connection)
            self._writes.append(_Write(connection.alias, write["table"], tuple(savepoints), claim))

    def find_tables(self, *, has_raised: bool) -> list[str]:
        """Return the tables whose writes neither the view nor ATOMIC_REQUESTS would have rolled back."""
        tables = set()
        for write in self._writes:
            is_rolled_back = has_raised or write.alias in write.claim.health.marked_for_rollback
            if not (is_rolled_back and connections[write.alias].settings_dict["ATOMIC_REQUESTS"]):
                tables.add(write.table)
        return sorted(tables)
