"""Keep what the receivers of ``user_login_failed`` have written, as django-axes does to lock a caller out.

A wrong password usually ends in a 403, which rolls the view back. A key must not give a caller unlimited guesses.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from typing import Any

from django.contrib.auth.signals import user_login_failed

from ...claims.atomic import TransactionalClaim
from ...claims.claim import find_current_claim
from ...claims.watched_rows import is_write
from ...internals.django import db


def notice_failed_login(signal: object, sender: object, **arguments: Any) -> None:  # noqa: ARG001
    """It must be the first receiver, to see the writes of the others."""
    claim = find_current_claim()
    while claim is not None and claim.outer is not None:
        claim = claim.outer
    if isinstance(claim, TransactionalClaim) and not claim.patches.is_ending:
        # A copy, because a receiver may note on the request that it has counted this failure.
        _FailedLogin(claim, sender, arguments | {"request": copy(arguments.get("request"))})


class _FailedLogin:
    """An execute wrapper. If nothing is written, as by a receiver that counts in a cache, nothing is sent again."""

    def __init__(self, claim: TransactionalClaim, sender: object, arguments: dict[str, Any]) -> None:
        self._claim = claim
        self._sender = sender
        self._arguments = arguments
        self._has_written = False
        self._connections = [block.connection for block in claim.transactions.blocks.values()]
        for connection in self._connections:
            db.wrappers_of(connection).insert(0, self)
        claim.after_end.append(self._send_again_if_undone)

    def __call__(self, execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        if is_write(sql) and not self._claim.patches.is_ending:
            self._has_written = True
        return execute(sql, *arguments)

    def _send_again_if_undone(self) -> None:
        for connection in self._connections:
            db.wrappers_of(connection).remove(self)
        claim = self._claim
        is_undone = claim.ended is not None or claim.has_undone_exception or claim.health.broken_by_view
        if self._has_written and is_undone:
            user_login_failed.send_robust(self._sender, **self._arguments)
