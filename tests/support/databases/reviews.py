"""Rows of keys that need review, for tests that select among them."""

from django_idempotency.core.causes import Cause, Reason
from django_idempotency.storage.ages import claims_in_flight, needs_review
from django_idempotency.storage.base import NEVER

from .records import stale


def in_review(operation="shop.pay", system="bank", cause=Cause.CODE_CHANGED, **changes):
    values = {
        "mode": "phased",
        "operation": operation,
        "steps": [{"name": "charge", "kind": "call", "done": False, "system": system}],
        "held_reason": Reason("the step 'charge' is gone", cause),
        "sweep_after": NEVER,
    }
    return stale(**values | changes)


def ids_in_review(alias="default"):
    return set(claims_in_flight(alias).filter(needs_review()).values_list("pk", flat=True))
