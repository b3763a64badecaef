"""What becomes of a key after its view has failed."""

import pytest

from django_idempotency import OutcomeRules
from django_idempotency.claims.endings import Action, Facts, TransactionHealth, decide
from django_idempotency.transactions.writes import Written

NOTHING, INCIDENTAL, EFFECT = Written.NOTHING, Written.INCIDENTAL, Written.EFFECT


def facts(status, *, raised=False, page=False, undoes=False, broken=(), written=EFFECT, fault=False, **health):
    """``written`` and ``fault`` are None if the decision must not ask for them.

    ``undoes``: a refusal must not keep its writes, as under a rule RELEASE.
    """
    return Facts(
        rule=OutcomeRules().decision(status),
        status=status,
        raised=raised,
        may_have_saved=page,
        keeps_writes=400 <= status < 500 and not (page or undoes),
        health=TransactionHealth(**health),
        key_alias="default",
        broken_aliases=set(broken),
        find_writes=pytest.fail if written is None else lambda: written,
        has_fault=pytest.fail if fault is None else lambda: fault,
    )


CASES = {
    "a decline": (facts(402, written=None, fault=None), Action.SEAL),
    "a temporary client error": (facts(429, written=NOTHING, fault=None), Action.RELEASE),
    "a temporary client error after a write": (facts(429, fault=None), Action.SEAL_UNTIL_CORRECTED),
    "a raised 400 after a write": (facts(400, raised=True), Action.SEAL_UNTIL_CORRECTED),
    "a 400 after a write to the session": (facts(400, written=INCIDENTAL), Action.COMMIT_AND_RELEASE),
    "a raised 400 after a write to the session": (
        facts(400, raised=True, written=INCIDENTAL),
        Action.COMMIT_AND_RELEASE,
    ),
    "a 400 that a rule releases": (facts(400, undoes=True, written=None), Action.RELEASE),
    "a 400 in a broken transaction": (facts(400, broken=["default"], written=None), Action.RELEASE),
    "a server error": (facts(500, written=None), Action.RELEASE),
    "a decline after a lock time-out": (facts(402, written=NOTHING, had_operational_error=True), Action.RELEASE),
    "a decline after a write and a lock time-out": (
        facts(402, had_operational_error=True),
        Action.SEAL_UNTIL_CORRECTED,
    ),
    "a success after a lock time-out": (facts(201, had_operational_error=True), Action.SEAL),
    "a 400 after a lost connection": (facts(400, connection_lost=True), Action.RETRY),
    "a success in a broken transaction": (facts(201, broken=["other"]), Action.REFUSE),
    "a success whose writes are undone": (facts(201, broken_by_view=True), Action.REFUSE),
    "a conflict in a broken transaction": (facts(409, broken=["default"]), Action.UNDO_AND_SEAL),
    "a returned conflict with another database broken": (facts(409, broken=["other"]), Action.UNDO_AND_SEAL),
    "a raised conflict with another database marked": (facts(409, raised=True, broken=["other"]), Action.SEAL),
    "form errors without writes": (facts(400, page=True, written=NOTHING), Action.RELEASE),
    "form errors beside a write to the session": (facts(400, page=True, written=INCIDENTAL), Action.COMMIT_AND_RELEASE),
    "form errors beside writes": (facts(400, page=True), Action.SEAL),
    "form errors in a broken transaction": (facts(400, page=True, broken=["default"], written=None), Action.RELEASE),
    "form errors with a block left open": (facts(400, page=True, fault=True), Action.REFUSE),
}


@pytest.mark.parametrize(("known", "action"), CASES.values(), ids=CASES)
def test_the_facts_after_a_view_decide_what_becomes_of_its_key(known, action):
    assert decide(known) is action
