"""Keep what the receivers of ``user_login_failed`` have written, as django-axes does to lock a caller out.

Such writes are usually committed with the view's 4xx. But an outcome rule, a webhook's policy or
``rollback_on_exception`` may roll them back, and sending a key must not give a caller unlimited guesses.

Such a receiver is therefore called again after the rollback. A rollback does not undo a change in the cache, so a
receiver that both writes a row and counts in the cache counts the failure twice. Count in a separate receiver that
writes no row, which is not called again.
"""

import logging
from collections.abc import Callable
from copy import copy
from functools import partial, wraps
from typing import Any

from django.db import Error as DatabaseFailure

from ...internals.django.signals import Receiver
lazy from ...claims.base import find_outermost_claim
lazy from ...claims.transactional import TransactionalClaim
lazy from ...transactions.watching import WriteAttempts, watch_connections

logger = logging.getLogger("django_idempotency")


def keep_writes(receiver: Receiver) -> Receiver:
    """Return a receiver that is called once more if it has written, and the claim has rolled that back."""
    claim = find_outermost_claim()
    if not isinstance(claim, TransactionalClaim):
        return receiver
    return wraps(receiver)(partial(_call_and_watch, claim, receiver))


def _call_and_watch(claim: TransactionalClaim, receiver: Receiver, /, **arguments: Any) -> object:
    # A copy, because the receiver may note on the request that it has counted this failure.
    again = partial(receiver, **arguments | {"request": copy(arguments.get("request"))})
    aliases, writes = [*claim.transactions.blocks], WriteAttempts()
    with watch_connections(writes, aliases):
        try:
            return receiver(**arguments)
        finally:  # It may count the failure and then raise, to refuse a caller who is locked out.
            if writes.count:
                claim.after_end.append(partial(_call_if_undone, claim, again, aliases))


def _call_if_undone(claim: TransactionalClaim, again: Callable[[], object], aliases: list[str]) -> None:
    if not claim.has_rolled_back:
        return
    writes = WriteAttempts()
    with watch_connections(writes, aliases):
        try:
            again()
        except Exception as error:  # A receiver that writes and then raises has locked the caller out, as it should.
            if isinstance(error, DatabaseFailure) or not writes.count:
                logger.exception("%s: a failed login was rolled back, and could not be recorded again.", claim.row.id)
