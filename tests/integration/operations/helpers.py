"""The operation and the fixtures that the tests of steps and their results share."""

from __future__ import annotations

import pytest

from django_idempotency.claims.claim import current_claim
from django_idempotency.storage.base import NEVER


@pytest.fixture(autouse=True)
def nobody_owns_a_key_in_the_end(workshop):
    yield
    assert current_claim.get() is None


@pytest.fixture
def pay(workshop):
    """Reserve, authorise, record, against a system that takes keys."""

    def pay(op, *, amount):
        reserved = op.phase("reserve", lambda: workshop.effect(f"reserved {amount}", {"amount": amount}))
        charge = op.call("authorise", workshop.send("authorise", {"charge": 1}))
        return op.finish(lambda: workshop.effect("recorded", {**reserved, **charge}))

    return workshop.declare(pay, downstream_takes_keys=True)


def held_because(workshop):
    return workshop.row().held_reason


def needs_review(workshop):
    return workshop.row().sweep_after == NEVER


def _raised(answer):
    if isinstance(answer, BaseException):
        raise answer
    return answer
