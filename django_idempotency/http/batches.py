"""The key of a view covers the requests that the view makes itself, such as the items of a batch.

Such an item has no key, or the key of the batch, as when a view hands its own request to another view. An item
is covered only if the batch's key keeps the promise of the item's own mode.

An AT_MOST_ONCE batch has no transaction that it could share. So an ATOMIC or LEASED item claims a made-up key, which
gives it its own. With the batch's key, the second of two equal items would get a replay, and not run.
"""

import sys
from dataclasses import replace

from django.db import connections
from django.http import HttpRequest

from ..claims.base import Claim, find_current_claim
from ..claims.claim_or_replay import database_for
from ..claims.endings import HandlerResult, SpecialKey
from ..claims.queue_calls import sender_of_task
from ..core.policy import ResolvedPolicy
from ..core.scope import WITHOUT_KEY, is_of_function
from ..core.states import IdempotencyMode, RecordedResponse
from ..internals.django import db
from ..keys import from_form
from ..transactions.on_commit import is_in_hook
from .plan import Plan
from .recording import classify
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
    claim = _find_batch()
    if claim is None or is_of_function(claim.row.scope) or mode not in _COVERED_MODES[claim.policy.mode]:
        return False
    # Another thread may have a copy of the context, but has its own connection.
    is_same_thread = connections[claim.store.alias] is claim.connection
    return is_same_thread and not is_in_hook.get() and not _is_in_eager_task()


def is_covered_by_same_key(request: HttpRequest, key: str, policy: ResolvedPolicy) -> bool:
    """Return whether a request has the key of the view that makes it, and needs no claim of its own."""
    claim = _find_batch()
    if claim is None or claim.row.key != key or not is_covered(policy.mode):
        return False
    # A key from the content, such as the number of an invoice, also guards against requests to other endpoints.
    if policy.key not in (None, from_form) or read_key(request, policy.key) != key:
        return False
    # A rollback of the batch would not undo what the item has written to another database, so it needs its record.
    return not claim.wraps_handler or database_for(policy, claim.row.scope) == claim.store.alias


def find_policy_of_item(policy: ResolvedPolicy) -> ResolvedPolicy | None:
    """Return the policy for the made-up key of a covered request, or None if it needs no transaction of its own."""
    batch = _find_batch()
    if batch is None or batch.wraps_handler or policy.mode not in _ROLL_BACK:
        return None
    alias = database_for(policy, batch.row.scope)  # The scope of a made-up key names no tenant.
    return None if db.find_blocks(connections[alias]) else replace(policy, using=alias)


def classify_item(plan: Plan, claim: Claim, status: int, exception: Exception | None) -> HandlerResult:
    """Record only the status. The response stays unrendered, because the batch may still change its data."""
    assert claim.outer  # noqa: S101
    claim.outer.form_pages += claim.form_pages  # The batch may send this page, whose errors can then be corrected.
    kind, recorded = classify(status, exception, plan), RecordedResponse(status, (), None)
    return HandlerResult(kind, status, lambda: recorded, exception, special_key=SpecialKey.SINGLE_USE)


def is_of_item(claim: Claim) -> bool:
    """Return whether the claim only gives a covered view its transaction."""
    return claim.row.scope.startswith(f"{WITHOUT_KEY} ") and claim.outer is not None and claim.policy.mode in _ROLL_BACK


def _find_batch() -> Claim | None:
    """Return the claim whose key may cover a request. An item that calls a further view hands that key on."""
    claim = find_current_claim()
    while claim is not None and is_of_item(claim):
        claim = claim.outer
    return claim


def _is_in_eager_task() -> bool:
    """In production, a worker would send the request, and need a key."""
    task = getattr(sys.modules.get("celery"), "current_task", None)
    return sender_of_task.get() is find_current_claim() or bool(task and task.request.is_eager)
