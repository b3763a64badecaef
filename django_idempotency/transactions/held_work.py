"""Let the outbox act just before the COMMIT of a claim, and after the end of its transaction."""

from __future__ import annotations

from typing import Protocol


class HeldWork(Protocol):
    """The messages of Celery that wait for one COMMIT."""

    def drop(self, hooks: list[object]) -> None: ...

    def store(self) -> None: ...

    def settle(self, *, is_commit_in_doubt: bool = False) -> None: ...


held_work: dict[object, HeldWork] = {}
"""What each ``RequestTransactions`` holds, from its first held message until ``settle()``."""


def store_held_work(transactions: object) -> None:
    """Call this when all code of the project has run, and the transaction is about to commit."""
    if held := held_work.get(transactions):
        held.store()
