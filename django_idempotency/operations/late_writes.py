"""Report a view that has an effect after its operation has returned, because a sweeper would skip it.

The server is not asked what has been written. That would take a query, and blame a stored function that only reads.
"""

from __future__ import annotations

from django.conf import settings

from ..core.scope import endpoint_of
from ..internals.django.testing import within_test_environment
from ..notices import warn_once
from ..transactions.writes import Writes
from .hold_reasons import MisusedOperation

LATE_WRITE = "after its operation had returned"
"""The test kit finds the message by these words."""

_MESSAGE = (
    f"%s %s {LATE_WRITE}. A sweeper runs only the operation, so it would skip that, and the retry would get the "
    "recorded response. Move it into the function of op.finish, and start a task there by stage(). A log of requests "
    'belongs in a middleware. If a framework makes the write, see the guide "Make an existing checkout safe".'
)


def log_late_write(writes: Writes, scope: str) -> None:
    if effect := writes.describe_seen_effect():
        endpoint = endpoint_of(scope)
        warn_once(endpoint, _MESSAGE, endpoint, effect)


def fail_in_development(writes: Writes, scope: str) -> None:
    """In production, the client must get its recorded response, because the operation has had its effect."""
    if (settings.DEBUG or within_test_environment()) and (effect := writes.describe_seen_effect()):
        raise MisusedOperation(_MESSAGE % (endpoint_of(scope), effect))
