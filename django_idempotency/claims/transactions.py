"""The transactions around one request. They must be the outermost, so that a response is sent only after its COMMIT."""

from __future__ import annotations

import logging
from asyncio import CancelledError
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from types import MappingProxyType
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import Error as DatabaseFailure, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.contexts import contextmanager
from ..core.errors import BrokenTransaction, StoreUnavailable
from ..core.request_outcomes import RequestOutcome
from ..signals import report
from ..storage.errors import may_pass
from ..storage.round_trips import Savepoint, SentSavepoint, is_sent, takes_several
from ..storage.transactions import (
    cannot_commit,
    check_constraints,
    close_if_left_open,
    find_last_commit,
    is_begun,
    is_used,
    mark_beginning,
    require_commit,
    require_whole,
    within_test_case,
)

logger = logging.getLogger("django_idempotency")


class RequestTransactions:
    """The transactions of one request: those of ATOMIC_REQUESTS, and that of the claim.

    A request without a claim opens none. Within an outer ``atomic()`` they are savepoints. A claim refuses that,
    because the outer block could roll back a recorded response after it was sent.

    :param atomic_requests: the block that Django has opened around the view, for each alias with ATOMIC_REQUESTS, or
        None if it is not the only one. They are used like our own, and :meth:`give_back` opens them again.
    :param on_reopen: called when a transaction begins after that of the claim, such as that of a phase. What
        ``SET LOCAL`` set before is lost then.
    :param joins: accept an outer ``atomic()``. A function may commit or roll back with its caller, which gets the
        result before the COMMIT.
    """

    def __init__(
        self,
        atomic_requests: Mapping[str, transaction.Atomic | None] = MappingProxyType({}),
        on_reopen: Callable[[], None] = lambda: None,
        *,
        joins: bool = False,
    ) -> None:
        self._atomic_requests = atomic_requests
        self.on_reopen = on_reopen
        self._joins = joins
        self._blocks: dict[str, Block] = {}
        self.has_project_failed = False
        """Whether a constraint or a hook of the project has raised an error of the database. That is no outage."""

    def open(self, *extra: str) -> None:
        """Begin the transactions of ATOMIC_REQUESTS and those on the ``extra`` aliases, unless they are open."""
        self._open_each([*self._atomic_requests, *extra])

    def _open_each(self, aliases: list[str]) -> None:
        """Go on if a database has gone away. Otherwise, an exception handler writes to the others in autocommit."""
        with ExitStack() as stack:
            for alias in reversed(aliases):
                stack.callback(self.open_block, alias)

    def open_block(self, alias: str) -> Block:
        """Return the block on this alias. Begin its transaction, unless it is open."""
        if alias not in self._blocks:
            self._blocks[alias] = Block(connections[alias], self._atomic_requests.get(alias))
        return self._blocks[alias]

    @property
    def connections(self) -> list[BaseDatabaseWrapper]:
        """The connections with an open transaction."""
        return [block.connection for block in self._blocks.values()]

    def keep_front(self, alias: str | None = None) -> str | None:
        """Set a savepoint in each transaction that the project has used before the claim, such as to count wrong PINs.

        If the claim is rolled back, that stays, and Django ends the transaction. A database without savepoints, such as
        MongoDB, is left out.

        :returns: the statement that sets it on ``alias``, if it can be sent with the claim.
        """
        statement = None
        for name, block in self._blocks.items():
            if not block.connection.features.uses_savepoints:
                continue
            if block.atomic is self._atomic_requests.get(name) and block.front is None and is_used(block.connection):
                block.front = SentSavepoint(block.connection)
                if name == alias and is_begun(block.connection) and takes_several(block.connection):
                    statement = block.front.statement
                else:
                    block.front.send()
                block.front.enter()
        return statement

    def mark_beginnings(self) -> None:
        """Call :func:`mark_beginning` for each transaction. A request without a key saves that statement."""
        for connection in self.connections:
            mark_beginning(connection)

    def reopen(self, *extra: str) -> None:
        self.open(*extra)
        self.mark_beginnings()
        with self._running_project():
            self.on_reopen()

    @contextmanager
    def _running_project(self) -> Iterator[None]:
        try:
            yield
        except DatabaseFailure as error:
            self.has_project_failed = not may_pass(error)
            raise

    def begin_others_again(self, alias: str) -> None:
        """Roll back the transactions on all other databases than ``alias``, and begin them again."""
        ours = self._blocks.pop(alias)
        others = [*self._blocks]
        try:
            self.roll_back()
            self._open_each(others)
            self.mark_beginnings()
            self.keep_front()
            if others:
                self.on_reopen()
        finally:
            # Another database may have gone away. A transaction that stays open would break all later requests.
            self._blocks[alias] = ours

    def are_left(self, connection: BaseDatabaseWrapper) -> bool:
        """Return ``True`` if only Django's own transaction is open, ``False`` otherwise."""
        alias = connection.alias
        return alias not in self._blocks and connection.atomic_blocks[-1:] == [self._atomic_requests.get(alias)]

    def undo_request(self, *aliases: str) -> None:
        """Roll back what is left to Django, on all databases or on these."""
        for alias in aliases or self._atomic_requests:
            if self.are_left(connections[alias]):
                with _logging_failed_rollback():
                    connections[alias].atomic_blocks[-1].__exit__(_RolledBack, _RolledBack(), None)

    def give_back(self) -> None:
        """Open the blocks of Django again that have ended, because Django will end them."""
        for alias, atomic in self._atomic_requests.items():
            if atomic is not None and atomic not in connections[alias].atomic_blocks:
                _enter_again(atomic, connections[alias])

    def undo_replacements(self) -> None:
        """Call :meth:`Block.undo_replacement` for each transaction."""
        for block in self._blocks.values():
            block.undo_replacement()

    def all_end_with(self, block: Block) -> bool:
        """Return ``True`` if all open transactions end with the COMMIT of this block, ``False`` otherwise."""
        return [*self._blocks.values()] == [block] and block.outermost and not block.inner

    def have_caller(self) -> bool:
        """Return ``True`` if a transaction around them decides when they commit, ``False`` otherwise."""
        return any(block.obstacle is not None for block in self._blocks.values())

    def any_is_broken(self) -> bool:
        """Return ``True`` if one of the transactions can only roll back, ``False`` otherwise."""
        return any(map(cannot_commit, self.connections))

    def refuse_outer_blocks(self) -> None:
        """:raises ImproperlyConfigured: an outer transaction could roll back one of these."""
        for block in self._blocks.values():
            if block.obstacle is not None and (block.outermost or not self._joins):
                raise block.obstacle

    def has_inner_block(self, alias: str, savepoint: Savepoint | None) -> bool:
        """Return ``True`` if an ``atomic()`` block of the view is still open, so that COMMIT would not commit.

        :param savepoint: that of the claim on ``alias``. It may be a block too, and does not count.
        """
        ours = {alias: savepoint.blocks if savepoint else 0}
        return any(len(block.inner) != ours.get(name, 0) for name, block in self._blocks.items())

    def refuse_inner_blocks(self) -> None:
        """:raises ImproperlyConfigured: a block that is not ours is open inside one of these."""
        if left := [alias for alias, block in self._blocks.items() if block.inner]:
            raise ImproperlyConfigured(
                f"An atomic() block on {left[0]!r} began inside the transaction of an idempotent view, and is still "
                "open where that must end. Remove it (look for a mixin after IdempotencyMixin with its own dispatch)."
            )

    def commit(self, last: str | None = None) -> None:
        """Commit all transactions.

        :param last: the alias to commit after all others. If its record is committed, then so is everything else.
        :raises ImproperlyConfigured: an inner block is still open. Nothing is committed.
        :raises BrokenTransaction: nothing is committed on ``last``.
        """
        try:
            self.refuse_inner_blocks()
        except ImproperlyConfigured:
            self.roll_back()
            raise
        for block in self._blocks.values():
            block.leave_front(rolling_back=False)  # MariaDB can be asked only now whether it has rolled back anything.
        if last is not None:
            earlier = [alias for alias, block in self._blocks.items() if alias != last and block.outermost]
            # The first to commit needs no check: if it fails, nothing is committed.
            for alias in (*earlier[:-1], last) if earlier else ():
                check_constraints(connections[alias])
            for each in self.connections if earlier else ():
                if not cannot_commit(each):
                    require_whole(each)
            for alias in earlier:
                let_hooks_wait(connections[alias], connections[last])
        with self._running_project():
            self.end(last=last)

    def count_hooks(self) -> dict[str, int]:
        """Return how many ``on_commit`` hooks wait for the transaction of each alias."""
        return {each.alias: len(each.run_on_commit) for each in self.connections}

    def have_new_hooks(self, counted: Mapping[str, int]) -> bool:
        """Return ``True`` if the project has added a hook since :meth:`count_hooks`, ``False`` otherwise."""
        new = (hook for each in self.connections for _, hook, _ in each.run_on_commit[counted.get(each.alias, 0) :])
        return any(getattr(hook, "func", None) is not report_after_commits for hook in new)

    def isolate_hooks(self) -> None:
        """Call :func:`isolate_hooks` for each transaction that ends with a COMMIT."""
        for block in self._blocks.values():
            if block.outermost:
                isolate_hooks(block.connection)

    def roll_back(self) -> None:
        with _logging_failed_rollback():
            self.end(_RolledBack())

    def roll_back_to_go_on(self) -> None:
        """Roll back before the handler, which needs what the project has set in its connections, such as the tenant.

        :raises StoreUnavailable: a connection was lost. Django would open another one without an error.
        """
        drivers = {connection: connection.connection for connection in self.connections}
        self.roll_back()
        if any(connection.connection is not driver for connection, driver in drivers.items()):
            raise StoreUnavailable("the connection was lost")

    def end(self, reason: BaseException | None = None, last: str | None = None) -> None:
        """End the blocks as nested ``with`` statements would: after an error in one, the outer ones roll back.

        Call this after a COMMIT that was sent with the seal. Otherwise, call ``commit`` or ``roll_back``.

        :param reason: roll back, because of this exception.
        """
        blocks = self._blocks
        failure: BaseException | None = None
        for alias in [each for each in reversed(blocks) if each != last] + [each for each in blocks if each == last]:
            if alias == last and failure is None:
                try:
                    require_commit(connections[alias])
                except BrokenTransaction as error:
                    failure = error
            cause = failure or reason
            # Django counts blocks. If an inner one stayed open, it would end instead of ours.
            for atomic in (*reversed(blocks[alias].inner), blocks[alias].atomic):
                try:
                    if atomic is blocks[alias].atomic and blocks[alias].leave_front(rolling_back=cause is not None):
                        continue
                    atomic.__exit__(type(cause) if cause else None, cause, cause.__traceback__ if cause else None)
                except BaseException as error:  # noqa: BLE001 - raised below
                    if atomic in blocks[alias].connection.atomic_blocks:  # A wrapper or a time limit came in between.
                        atomic.__exit__(type(error), error, error.__traceback__)
                    close_if_left_open(blocks[alias].connection)
                    failure = error
            # Not earlier: after an interruption, roll_back() must find the blocks that are still open.
            del blocks[alias]
        if failure is not None:
            raise failure


class Block:
    """An ``atomic()`` block that a claim can end. It opens when the object is created, unless Django has opened it."""

    def __init__(self, connection: BaseDatabaseWrapper, atomic: transaction.Atomic | None = None) -> None:
        self.connection = connection
        self.atomic = atomic or transaction.atomic(using=connection.alias)
        self.obstacle: ImproperlyConfigured | None = None
        """Why the block does not end with a final COMMIT, or None."""
        if self.atomic not in connection.atomic_blocks:
            self.obstacle = _find_obstacle(connection)
            self.atomic.__enter__()
        elif not connection.commit_on_exit:  # Django has opened it while autocommit was off.
            self.obstacle = _explain_autocommit(connection)
        self._depth = connection.atomic_blocks.index(self.atomic) + 1
        self._savepoints = len(connection.savepoint_ids)
        self.outermost = self._depth == 1
        """Whether the block ends with a COMMIT. Within a TestCase, it ends with a savepoint."""
        self.front: SentSavepoint | None = None
        """See ``RequestTransactions.keep_front``."""

    def undo_replacement(self) -> None:
        """Put this block back if the view has tried to commit by ending it, and perhaps by opening one again.

        If we had a savepoint, Django has only released that. Its lists of blocks and of savepoints no longer match, so
        the transaction would stay open for all later requests.
        """
        blocks = self.connection.atomic_blocks
        savepoints: list[Any] = self.connection.savepoint_ids
        of_blocks = [each for each in savepoints[self._savepoints :] if not is_sent(each)]
        surplus = len(of_blocks) - len(self.inner)
        is_missing = len(blocks) == self._depth - 1
        if is_missing and self.connection.autocommit:
            # It has really ended. Outside a transaction, the seal would commit before the other databases do.
            self.atomic = transaction.atomic(using=self.connection.alias)
            _enter_again(self.atomic, self.connection)
        elif self.connection.in_atomic_block and (surplus > 0 or is_missing):
            blocks[self._depth - 1 : self._depth] = [self.atomic]
            savepoints[self._savepoints :] = of_blocks[surplus:]
            # If our block has lost its own savepoint, None makes Django roll back the block around it.
            savepoints += [None] * (self._savepoints - len(savepoints))
            # The view may have rolled back to our savepoint by mistake, so its writes may be lost.
            self.connection.needs_rollback |= is_missing

    def leave_front(self, *, rolling_back: bool) -> bool:
        """End the savepoint of ``front``. Return ``True`` if the rest of the transaction is left to Django."""
        if self.front is None:
            return False
        self.front.leave()
        if not rolling_back or self.connection.closed_in_transaction:
            return False
        try:
            self.front.undo()
        except DatabaseFailure:
            return False  # The transaction has ended already.
        return True

    @property
    def inner(self) -> list[transaction.Atomic]:
        """The open blocks inside this one. They are not ours."""
        return self.connection.atomic_blocks[self._depth :]


def _enter_again(atomic: transaction.Atomic, connection: BaseDatabaseWrapper) -> None:
    """Open a block in place of one that has ended. The view has run, so no error may replace its response."""
    close_if_left_open(connection)
    for _ in range(2):  # The session may have ended meanwhile.
        try:
            atomic.__enter__()
        except DatabaseFailure:
            connection.close()
        else:
            return
    # The database is down. Django ends a transaction whose connection is closed without asking for another one.
    connection.in_atomic_block = connection.closed_in_transaction = True
    connection.atomic_blocks.append(atomic)


def refuse_outer_block(connection: BaseDatabaseWrapper) -> None:
    """:raises ImproperlyConfigured: an outer transaction could roll back ours."""
    if error := _find_obstacle(connection):
        raise error


def _find_obstacle(connection: BaseDatabaseWrapper) -> ImproperlyConfigured | None:
    if connection.in_atomic_block:
        if within_test_case(connection):
            return None
        return ImproperlyConfigured(
            f"An atomic() block on {connection.alias!r} is open around an idempotent view, a function under @once, an "
            "operation or a sweep. If it rolled back later, the recorded response would be lost after it was sent. "
            "Look for a decorator, a middleware, or a calling view that is idempotent itself or has ATOMIC_REQUESTS. "
            "Around a view, move the block into it, because requests without a key still need it. Around an operation, "
            "remove it. Call a function after the block, by transaction.on_commit() or a task's delay_on_commit(), or "
            "let it join the transaction: @once without a mode."
        )
    return None if connection.get_autocommit() else _explain_autocommit(connection)


def _explain_autocommit(connection: BaseDatabaseWrapper) -> ImproperlyConfigured:
    return ImproperlyConfigured(
        f"Autocommit is off on {connection.alias!r}, so atomic() ends without a COMMIT: a response would be sent and "
        "not recorded. Leave AUTOCOMMIT on, and do not call set_autocommit(False) around a view."
    )


class _RolledBack(Exception):
    pass


@contextmanager
def _logging_failed_rollback() -> Iterator[None]:
    try:
        yield
    except DatabaseFailure:
        logger.exception("A transaction could not be rolled back. The database does so when its session ends.")


# --- hooks of on_commit ---


def report_after_commits(outcome: RequestOutcome, endpoint: str, awaited: str | None = None) -> None:
    """Report after the last COMMIT, on whichever database, because a receiver could break a transaction.

    :param awaited: the alias whose hook this is. A test that runs hooks without a COMMIT would repeat it for ever.
    """
    if (alias := find_last_commit()) and alias != awaited:
        transaction.on_commit(partial(report_after_commits, outcome, endpoint, alias), using=alias, robust=True)
    else:
        report(outcome, endpoint)


def let_hooks_wait(connection: BaseDatabaseWrapper, last: BaseDatabaseWrapper) -> None:
    """Run the ``on_commit`` hooks of ``connection`` after the COMMIT of ``last``, if both commit.

    Hooks are code of the project. Between the seal on ``last`` and its COMMIT, they could break that transaction.
    """
    if hooks := connection.run_on_commit:
        connection.run_on_commit = []
        transaction.on_commit(partial(last.run_on_commit.extend, hooks), using=connection.alias)


def isolate_hooks(connection: BaseDatabaseWrapper) -> None:
    """Let all ``on_commit`` hooks run, even if one of them fails.

    Django would drop those after it. But the client gets its recorded success, so no retry would make up for them.
    """
    hooks = connection.run_on_commit
    connection.run_on_commit = [(savepoints, partial(_run_hook, hook), robust) for savepoints, hook, robust in hooks]


def run_dropped_hooks(hooks: list[Any]) -> None:
    """Run the ``on_commit`` hooks that Django has dropped, because it got no response to a COMMIT that succeeded.

    :param hooks: the ``run_on_commit`` of the connection before the COMMIT, after :func:`isolate_hooks`. Django removes
        each hook that it runs.
    """
    while hooks:
        _, hook, _ = hooks.pop(0)
        hook()


def _run_hook(hook: Callable[[], object]) -> None:
    try:
        hook()
    except (Exception, CancelledError):  # async_to_sync() raises the latter if its task is cancelled.
        logger.exception("An on_commit hook failed. Its transaction is committed, and the other hooks run.")
