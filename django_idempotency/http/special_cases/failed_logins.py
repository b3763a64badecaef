"""Keep what the receivers of ``user_login_failed`` have written, as django-axes does to lock a caller out.

A refusal usually keeps them anyway. But a rule of the project, a webhook's policy or ``rollback_on_exception`` may roll
it back, and a key must not give a caller unlimited guesses.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from copy import copy
from functools import partial, wraps
from typing import Any

from django.db import Error as DatabaseFailure, connections

from ...claims.claim import find_outermost_claim
from ...claims.transactional import TransactionalClaim
from ...core.contexts import contextmanager
from ...internals.django.signals import Receiver
from ...transactions.watching import is_write

logger = logging.getLogger("django_idempotency")


def keep_writes(receiver: Receiver) -> Receiver:
    """Return a receiver that is called once more if it has written, and the claim has rolled that back."""
    claim = find_outermost_claim()
    if not isinstance(claim, TransactionalClaim):
        return receiver
    return wraps(receiver)(partial(_call_and_watch, claim, receiver))


def _call_and_watch(claim: TransactionalClaim, receiver: Receiver, /, **arguments: Any) -> Any:
    # A copy, because the receiver may note on the request that it has counted this failure.
    again = partial(receiver, **arguments | {"request": copy(arguments.get("request"))})
    aliases = [block.connection.alias for block in claim.transactions.blocks.values()]
    with _watch_writes(aliases) as written:
        try:
            return receiver(**arguments)
        finally:  # It may count the failure and then raise, to refuse a caller who is locked out.
            if written:
                claim.after_end.append(partial(_call_if_undone, claim, again, aliases))


def _call_if_undone(claim: TransactionalClaim, again: Callable[[], object], aliases: list[str]) -> None:
    if not claim.has_rolled_back:
        return
    with _watch_writes(aliases) as written:
        try:
            again()
        except Exception as error:
            if isinstance(error, DatabaseFailure) or not written:
                logger.exception("%s: a failed login was rolled back, and could not be recorded again.", claim.row.id)


@contextmanager
def _watch_writes(aliases: list[str]) -> Iterator[set[str]]:
    """Collect those of these databases that the block writes to."""
    written: set[str] = set()

    def watch(alias: str, execute: Callable[..., Any], sql: object, *others: Any) -> Any:
        if is_write(sql):
            written.add(alias)
        return execute(sql, *others)

    with ExitStack() as stack:
        for alias in aliases:
            stack.enter_context(connections[alias].execute_wrapper(partial(watch, alias)))
        yield written
