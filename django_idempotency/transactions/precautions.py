"""Keep the transactions of a claim from changing what the project's own code does with its connections.

A view that would run in autocommit without a key runs in a transaction with one, except in AT_MOST_ONCE mode. Four
things could then go wrong: a reconnect would lose the view's writes, one failed write would undo the others, an
advisory lock would be released before the writes commit, and a rollback would undo the ``RESET`` of a tenant.
``Precautions`` prevents all four. Below, the *handler* is the protected view method or function.
"""

import os
from collections.abc import Callable
from functools import partial

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from ..core.errors import TransactionConflict
from ..internals.django import db
from ..internals.django.db_patches import Patches
from .advisory_locks import LockKeeper
from .autocommit import LikeAutocommit
from .request import RequestTransactions
from .state import has_lost_connection
from .writes import Writes
lazy from .resets import Resets


class Precautions:
    """The precautions of one claim, on the connection of its key and on those of its other transactions."""

    has_contained_failures = False
    """Whether no failed statement has undone other writes too. This is known only after ``prepare_end``."""

    def __init__(self, connection: BaseDatabaseWrapper, transactions: RequestTransactions, scope: str) -> None:
        self._connection = connection
        self._transactions = transactions
        self._scope = scope
        self.patches = Patches()
        self._lock_keepers: list[LockKeeper] = []
        self._resets: Resets | None = None
        self._autocommit: LikeAutocommit | None = None

    def prevent_reconnects(self) -> None:
        """Call this before claiming the key. Some database backends silently reconnect when a query fails."""
        for connection in self._find_connections():
            self.patches.apply(connection, partial(_connect_outside_transaction, os.getpid()))

    def imitate_autocommit(self, writes: Writes, on_overflow: Callable[[], None]) -> None:
        """Call this before the handler, if the handler would run in autocommit without a key."""
        self._autocommit = LikeAutocommit(self._connection, writes, on_overflow)
        self._transactions.blocks[self._connection.alias].instead_of_release = self._autocommit.settings.set_for_commit

    def stop_imitating(self) -> None:
        """Call this before the claim rolls back the handler's writes."""
        autocommit, self._autocommit = self._autocommit, None
        if autocommit:
            autocommit.stop()
            self.has_contained_failures = len(self._transactions.blocks) == 1 and not autocommit.may_have_lost_writes

    def keep_locks(self) -> None:
        """Make the project's advisory locks last until the COMMIT. Call this before any project code runs."""
        for connection in self._find_connections():
            self._lock_keepers.append(LockKeeper(connection, self._scope))

    def send_postponed_unlocks(self) -> None:
        """After a rollback, free the advisory locks that project code could not free in the broken transaction."""
        for keeper in self._lock_keepers:
            keeper.send_postponed()

    def record_resets(self) -> None:
        """Record statements such as ``RESET ROLE``. Call this after the handler, if more project code follows."""
        self._resets = self._resets or Resets()
        self._resets.watch(block.connection for block in self._transactions.blocks.values())

    def repeat_resets(self) -> None:
        """Send the recorded ``RESET`` statements again. Call this after a rollback, which has undone them."""
        if self._resets:
            self._resets.repeat()

    def prepare_end(self) -> None:
        """Call this before the COMMIT or the ROLLBACK."""
        self.stop_imitating()
        self.patches.is_ending = True
        if self._resets:
            self._resets.stop_watching()

    def remove(self, *, has_failed: bool) -> None:
        """Call this after the transactions."""
        self.patches.remove(has_failed=has_failed)
        while self._lock_keepers:
            self._lock_keepers.pop().stop()

    def _find_connections(self) -> list[BaseDatabaseWrapper]:
        blocks = self._transactions.blocks.values()
        others = [block.connection for block in blocks if block.connection is not self._connection]
        return [self._connection, *others]


def _connect_outside_transaction(owner: int, connection: BaseDatabaseWrapper, connect: Callable[[], None]) -> None:
    """Connect, but not in a transaction: Django would lose its writes, and autocommit the rest, including the seal.

    :param owner: the id of the process that made the claim. A forked child needs a connection of its own.
    :raises TransactionConflict: the connection was lost, so a retry can succeed.
    """
    is_dropped = connection.connection is None and not db.was_closed(connection)  # A backend found it dead.
    if not connection.in_atomic_block or os.getpid() != owner:
        connect()
    elif is_dropped or has_lost_connection(connection):
        raise TransactionConflict
    else:
        raise TransactionManagementError(
            "connection.connect() would lose what was written under the idempotency key. Call it before the protected "
            "code, and not in it."
        )
