"""The key of a view covers the requests that the view makes itself, such as the items of a batch.

Such an item has no key, or the key of the batch, as when a view hands its own request to another view. An item
is covered only if the batch's key keeps the promise of the item's own mode.
"""

import sys

from django.db import connections
from django.http import HttpRequest

from ..claims.base import Claim, find_current_claim
from ..claims.claim_or_replay import database_for
from ..claims.queue_calls import sender_of_task
from ..core.policy import ResolvedPolicy
from ..core.scope import is_of_function
from ..core.states import IdempotencyMode
from ..keys import from_form
from ..transactions.on_commit import is_in_hook
from .requests import read_key

_ROLL_BACK = (IdempotencyMode.ATOMIC, IdempotencyMode.LEASED)

_COVERED_MODES = {
    IdempotencyMode.ATOMIC: _ROLL_BACK,
    IdempotencyMode.LEASED: _ROLL_BACK,
    IdempotencyMode.AT_MOST_ONCE: tuple(IdempotencyMode),
    IdempotencyMode.PHASED: (),  # Its view runs again for each retry, up to the operation's first new step.
}


def is_covered(mode: IdempotencyMode) -> bool:
    """Return whether a request without a key, to a view of this mode, is part of a request that holds one."""
    claim = find_current_claim()
    if claim is None or is_of_function(claim.row.scope) or mode not in _COVERED_MODES[claim.policy.mode]:
        return False
    # Another thread may have a copy of the context, but has its own connection.
    is_same_thread = connections[claim.store.alias] is claim.connection
    return is_same_thread and not is_in_hook.get() and not _is_in_eager_task(claim)


def is_covered_by_same_key(request: HttpRequest, key: str, policy: ResolvedPolicy) -> bool:
    """Return whether a request has the key of the view that makes it, and needs no claim of its own."""
    claim = find_current_claim()
    if claim is None or claim.row.key != key or not is_covered(policy.mode):
        return False
    # A key from the content, such as the number of an invoice, also guards against requests to other endpoints.
    if policy.key not in (None, from_form) or read_key(request, policy.key) != key:
        return False
    # A rollback of the batch would not undo what the item has written to another database, so it needs its record.
    return not claim.wraps_handler or database_for(policy, claim.row.scope) == claim.store.alias


def _is_in_eager_task(claim: Claim) -> bool:
    """In production, a worker would send the request, and need a key."""
    task = getattr(sys.modules.get("celery"), "current_task", None)
    return sender_of_task.get() is claim or bool(task and task.request.is_eager)
