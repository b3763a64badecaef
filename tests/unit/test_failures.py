"""What becomes of a key after its view has failed."""

import pytest

from django_idempotency import OutcomeRules
from django_idempotency.claims.failures import Action, Facts, TransactionHealth, decide


def facts(status, *, raised=False, page=False, broken=(), written=True, fault=False, **health):
    """``written`` and ``fault`` are None if the decision must not ask for them."""
    return Facts(
        rule=OutcomeRules().decision(status),
        status=status,
        raised=raised,
        may_have_saved=page,
        health=TransactionHealth(**health),
        key_alias="default",
        broken_aliases=set(broken),
        has_written=pytest.fail if written is None else lambda: written,
        has_fault=pytest.fail if fault is None else lambda: fault,
    )


CASES = {
    "a decline": (facts(402, written=None, fault=None), Action.SEAL),
    "a temporary client error": (facts(429, written=None, fault=None), Action.RELEASE),
    "a server error": (facts(500), Action.RELEASE),
    "a decline after a lock time-out": (facts(402, had_operational_error=True), Action.RELEASE),
    "a success after a lock time-out": (facts(201, had_operational_error=True), Action.SEAL),
    "a 400 after a lost connection": (facts(400, connection_lost=True), Action.RETRY),
    "a success in a broken transaction": (facts(201, broken=["other"]), Action.REFUSE),
    "a success whose writes are undone": (facts(201, broken_by_view=True), Action.REFUSE),
    "a conflict in a broken transaction": (facts(409, broken=["default"]), Action.UNDO_AND_SEAL),
    "a returned conflict with another database broken": (facts(409, broken=["other"]), Action.UNDO_AND_SEAL),
    "a raised conflict with another database marked": (facts(409, raised=True, broken=["other"]), Action.SEAL),
    "form errors without writes": (facts(400, page=True, written=False), Action.RELEASE),
    "form errors beside writes": (facts(400, page=True), Action.SEAL),
    "form errors in a broken transaction": (facts(400, page=True, broken=["default"], written=None), Action.RELEASE),
    "form errors with a block left open": (facts(400, page=True, fault=True), Action.REFUSE),
}


@pytest.mark.parametrize(("known", "action"), CASES.values(), ids=CASES)
def test_the_facts_after_a_view_decide_what_becomes_of_its_key(known, action):
    assert decide(known) is action
