"""Let the outbox act just before the COMMIT of a claim, and after the end of its transaction.

A message that a view sends after a write waits for the COMMIT. The core may not import the outbox, so the outbox
registers such messages here.
"""

from __future__ import annotations

from typing import Protocol


class DeferredWork(Protocol):
    """The messages that wait for one COMMIT."""

    def drop(self, hooks: list[object]) -> None:
        """Let a rollback discard the messages that these ``on_commit`` hooks would send."""

    def store(self) -> None:
        """Write the messages into the transaction that is about to commit."""

    def settle(self, *, is_commit_in_doubt: bool = False) -> None:
        """After the transaction has ended, send the messages that must survive a rollback."""


deferred_work: dict[object, DeferredWork] = {}
"""What each ``RequestTransactions`` has deferred, from its first message until ``settle()``."""


def store_deferred_work(transactions: object) -> None:
    """Call this when all code of the project has run, and the transaction is about to commit."""
    if deferred := deferred_work.get(transactions):
        deferred.store()
