"""Notice the writes and ``on_commit`` hooks of a view that would have stayed without a key."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from django.db import connections

from ...claims.claim import find_outermost_claim
from ...claims.transactional import TransactionalClaim
from ...internals.django import db
from ...internals.django.db_requests import has_opted_out

_WRITE = re.compile(r"\s*(?:INSERT[A-Z ]*? INTO|UPDATE|DELETE FROM)\s+[`\"]?(?P<table>\w+)", re.IGNORECASE)
_ROLLBACK = re.compile(r"ROLLBACK TO SAVEPOINT\s+[`\"]?(?P<savepoint>\w+)")


class _Write(NamedTuple):
    alias: str
    description: str
    savepoints: tuple[Any, ...]
    claim: TransactionalClaim


class Writes:
    def __init__(self) -> None:
        self._writes: list[_Write] = []

    def note(self, sql: str, connection: Any, rowcount: int) -> None:
        """Call this after each statement."""
        if _find_running_claim() is None:
            return
        if rollback := _ROLLBACK.match(sql):
            self._writes = [each for each in self._writes if rollback["savepoint"] not in each.savepoints]
        write = _WRITE.match(sql)
        has_changed_rows = rowcount != 0 or "RETURNING" in sql  # SQLite counts those rows only when they are read.
        if write and has_changed_rows and not write["table"].startswith(("idempotency_key", "django_session")):
            self.add(f"the writes to {write['table']}", connection)

    def add(self, description: str, connection: Any) -> None:
        claim = _find_running_claim()
        if claim is not None and connection.alias in claim.transactions.blocks:
            _blocks, savepoints = db.read_nesting(connection)
            self._writes.append(_Write(connection.alias, description, tuple(savepoints), claim))

    def describe_undone(self, view: object, *, has_raised: bool) -> list[str]:
        """Return what the key has rolled back, but neither the view nor ATOMIC_REQUESTS would have.

        :param has_raised: in a way that ATOMIC_REQUESTS notices.
        """
        undone = set()
        for alias, description, _savepoints, claim in self._writes:
            if not claim.has_rolled_back:
                continue
            is_atomic = connections[alias].settings_dict["ATOMIC_REQUESTS"] and not has_opted_out(view, alias)
            has_failed = has_raised or alias in claim.health.marked_for_rollback
            if not (is_atomic and has_failed):
                undone.add(description)
        return sorted(undone)


def _find_running_claim() -> TransactionalClaim | None:
    claim = find_outermost_claim()
    # Once the claim is ending, a rollback is this package's, and not the view's.
    if not isinstance(claim, TransactionalClaim) or claim.guards.patches.is_ending:
        return None
    return claim
