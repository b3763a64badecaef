"""The transaction of one request. It must be the outermost, so that a response is sent only after its COMMIT."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any

from django.db import Error as DatabaseFailure
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.errors import StoreUnavailable
from ..internals.django import db
from ..storage.errors import may_pass
from ..storage.transaction_state import (
    mark_beginning,
    require_commit,
)
from .blocks import Block, refuse_outer_block
from .on_commit import isolate_hooks

logger = logging.getLogger("django_idempotency")


class RequestTransactions:
    """One block on the database of the key. ``AtomicRequests`` adds those that Django has opened.

    :param on_reopen: called when a transaction begins after that of the claim, such as that of a phase. What
        ``SET LOCAL`` set before is lost then.
    :param joins: accept an outer ``atomic()``. A function may commit or roll back with its caller, which gets the
        result before the COMMIT.
    """

    has_caller = False
    """Whether it has joined a transaction, which decides when it commits."""

    has_project_failed = False
    """Whether a constraint or a hook of the project has raised an error of the database. That is no outage."""

    def __init__(self, on_reopen: Callable[[], None] | None = None, *, joins: bool = False) -> None:
        self.on_reopen = on_reopen
        self._joins = joins
        self.blocks: dict[str, Block] = {}
        """The open block of each alias."""

    def open_block(self, connection: BaseDatabaseWrapper) -> Block:
        """Return the block of this connection. Begin its transaction, unless it is open.

        :raises ImproperlyConfigured: an outer transaction could roll it back.
        """
        if connection.alias not in self.blocks:
            if self._joins and connection.in_atomic_block:
                self.has_caller = not db.within_test_case(connection)
            else:
                refuse_outer_block(connection)
            self.blocks[connection.alias] = Block(connection)
        return self.blocks[connection.alias]

    def prepare_claim(self, block: Block) -> str | None:
        """Prepare for a claim in the transaction of the effect. Return a statement to send in front of it, if any."""
        mark_beginning(block.connection)
        return None

    def reopen(self) -> None:
        """Prepare for code of the project, in a transaction that is not the first of the request."""
        self.open()
        for block in self.blocks.values():
            mark_beginning(block.connection)
        if self.on_reopen is not None:
            self._run_project(self.on_reopen)

    def _run_project(self, code: Callable[[], None]) -> None:
        try:
            code()
        except DatabaseFailure as error:
            self.has_project_failed = not may_pass(error)
            raise

    def find_broken(self) -> set[str]:
        """Return the aliases whose transaction can only roll back."""
        return {alias for alias, block in self.blocks.items() if db.cannot_commit(block.connection)}

    def isolate_hooks(self) -> dict[str, list[Any]]:
        """Return the isolated hooks of each transaction that ends with a COMMIT."""
        return {alias: isolate_hooks(block.connection) for alias, block in self.blocks.items() if block.outermost}

    def commit(self, last: str | None = None) -> None:
        """Commit the blocks, innermost first. After an error, call ``roll_back`` for the rest.

        :param last: the alias to commit after all others. If its record is committed, then so is everything else.
        :raises BrokenTransaction: nothing is committed on ``last``.
        """
        for alias in sorted(self.blocks, key=lambda alias: alias != last)[::-1]:
            block = self.blocks[alias]
            block.release_savepoints()
            if alias == last:
                require_commit(block.connection)
            self._run_project(partial(self.end, alias, block.commit))

    def end(self, alias: str, how: Callable[[], None]) -> None:
        try:
            how()
        finally:
            del self.blocks[alias]  # Not earlier: after an interruption, roll_back() must find what is still open.

    def roll_back(self) -> None:
        try:
            with ExitStack() as stack:  # It goes on after an error.
                for alias, block in self.blocks.items():
                    stack.callback(self.end, alias, block.roll_back)
        except DatabaseFailure:
            logger.exception("A transaction could not be rolled back. The database does so when its session ends.")

    def roll_back_to_go_on(self) -> None:
        """Roll back before the handler, which needs what the project has set in its connections, such as the tenant.

        :raises StoreUnavailable: a connection was lost. Django would open another one without an error.
        """
        blocks = [*self.blocks.values()]
        self.roll_back()
        if any(block.connection.connection is not block.driver for block in blocks):
            raise StoreUnavailable("the connection was lost")

    # Only ATOMIC_REQUESTS gives these something to do.

    def open(self) -> None:
        """Take over the blocks of Django, or begin them again."""

    def begin_others_again(self, alias: str) -> None:
        """Roll back the transactions on all other databases than ``alias``, and begin them again."""

    def only_request_atomic_is_open(self, connection: BaseDatabaseWrapper) -> bool:  # noqa: ARG002
        """Return ``True`` if only Django's own transaction is open, ``False`` otherwise."""
        return False

    def undo_request(self, *aliases: str) -> None:
        """Roll back what is left to Django, on all databases or on these."""

    def give_back(self) -> None:
        """Open the blocks of Django again that have ended, because Django will end them."""
