"""Warn of a protected view that logs somebody in. No system check can know which views do.

A client that does get the cookie has another problem: its retry comes from a user instead of a guest, so it has another
scope, and runs again.
"""

from functools import partial
from typing import Any

from django.contrib.auth.signals import user_logged_in
from django.dispatch import receiver

from ...core.policy import UNSAFE_METHODS
lazy from ...claims.base import find_current_claim
lazy from ...core.scope import endpoint_of
lazy from ...notices import warn_once


@receiver(user_logged_in)
def _notice_login(**_: Any) -> None:
    claim = find_current_claim()
    while claim is not None:  # The view may have called a function under once.
        endpoint = endpoint_of(claim.row.scope)
        if endpoint.rpartition(":")[2] in UNSAFE_METHODS:  # The endpoint of a view ends in its HTTP method.
            claim.after_end.append(partial(_warn, endpoint))  # Deferred: a log handler could break the transaction.
        claim = claim.outer


def _warn(endpoint: str) -> None:
    warn_once(
        endpoint,
        "%s logs somebody in under an idempotency key. A retry gets no session cookie, so a client that loses the "
        "response stays logged out. Leave this view unprotected, or log in by a request of its own.",
        endpoint,
    )
