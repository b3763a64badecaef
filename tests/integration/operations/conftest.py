"""The operation and the last check that the tests of steps and their results share."""

import pytest

from django_idempotency.claims.base import current_claim


@pytest.fixture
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
