"""Each rule that decides what becomes of a key. The scenarios walk the cells of the table against a real database."""

import pytest

from django_idempotency.claims import endings
from django_idempotency.claims.endings import Action, Facts, HandlerResult, Kind, SpecialKey
from django_idempotency.core.outcome_rules import Decision, Ruling
from django_idempotency.transactions.writes import Written

FINAL = Ruling(Decision.SEAL)
NOT_FINAL = Ruling(Decision.RELEASE)
FORCED = Ruling(Decision.RELEASE, forces_release=True)


class Unavailable(Exception):
    status_code = 503


def result(kind, status, exception=None, key=None):
    return HandlerResult(kind, status, record=None, exception=exception, special_key=key)


def must_not_be_asked():
    pytest.fail("This question costs a query or has a side effect, and its answer does not matter here.")


def classify(result, ruling, facts, *, handler_wrote=False):
    return endings.classify_ending(result, ruling, facts, lambda: handler_wrote)


CREATED = result(Kind.SUCCESS, 201)
INVALID = result(Kind.REFUSAL, 400)
DECLINED = result(Kind.REFUSAL, 402)
RAISED_404 = result(Kind.REFUSAL, 404, LookupError())
CRASH = result(Kind.FAILURE, 500, KeyError())
MASKED_CRASH = result(Kind.MASKED_CRASH, 200, KeyError())
PAGE = result(Kind.FORM_ERRORS, 200)
PAGE_WITH_NEW_KEY = result(Kind.FORM_ERRORS, 200, key=SpecialKey.REPLACED)

INTACT = Facts()
AFTER_EFFECT = Facts(find_written=lambda: Written.EFFECT)
AFTER_SESSION = Facts(find_written=lambda: Written.INCIDENTAL)
AFTER_TIME_OUT = Facts(had_operational_error=True)
AFTER_DEADLOCK = Facts(had_operational_error=True, has_failed_query=True)
BROKEN = Facts(is_broken=True, find_written=must_not_be_asked)


@pytest.mark.parametrize(
    ("kind", "counts_as"),
    [
        (Kind.REFUSAL, Kind.FAILURE),
        (Kind.MASKED_REFUSAL, Kind.MASKED_CRASH),
        (Kind.MASKED_OWN, Kind.MASKED_CRASH),
        (Kind.FORM_ERRORS, Kind.SUCCESS),
    ],
)
def test_a_refusal_whose_writes_should_not_stay_counts_as_another_kind(kind, counts_as):
    assert endings.as_not_kept(kind) is counts_as


def test_only_the_kept_refusals_count_as_another_kind():
    assert {kind for kind in Kind if endings.as_not_kept(kind) is not kind} == endings.KEPT_REFUSALS


ROWS = {
    "a refusal keeps its row": (INVALID, NOT_FINAL, INTACT, Kind.REFUSAL, None),
    "a rule that releases it makes it a failure": (INVALID, FORCED, INTACT, Kind.FAILURE, None),
    "so does a caught deadlock": (INVALID, NOT_FINAL, AFTER_DEADLOCK, Kind.FAILURE, None),
    "an operational error alone does not": (INVALID, NOT_FINAL, AFTER_TIME_OUT, Kind.REFUSAL, None),
    "a failed query alone does not": (INVALID, NOT_FINAL, Facts(has_failed_query=True), Kind.REFUSAL, None),
    "a new key keeps its row": (PAGE_WITH_NEW_KEY, NOT_FINAL, INTACT, Kind.FORM_ERRORS, SpecialKey.REPLACED),
    "a rule releases such a page": (PAGE_WITH_NEW_KEY, FORCED, INTACT, Kind.SUCCESS, SpecialKey.SINGLE_USE),
    "set_rollback() releases such a page": (
        PAGE_WITH_NEW_KEY, NOT_FINAL, Facts(was_marked_for_rollback=True), Kind.FORM_ERRORS, SpecialKey.SINGLE_USE,
    ),
}  # fmt: skip


@pytest.mark.parametrize(("result", "ruling", "facts", "kind", "key"), ROWS.values(), ids=ROWS)
def test_the_row_of_an_ending(result, ruling, facts, kind, key):
    ending = classify(result, ruling, facts)
    assert (ending.kind, ending.key) == (kind, key)


CRASHES = {
    "a crash with 200": (MASKED_CRASH, NOT_FINAL, INTACT, False, True),
    "a crash whose 500 a rule seals": (CRASH, FINAL, INTACT, False, True),
    "a handler's write does not make up for a 500": (CRASH, FINAL, INTACT, True, True),
    "a handler's write makes up for a crash with 200": (MASKED_CRASH, NOT_FINAL, INTACT, True, False),
    "a release rolls back anyway": (CRASH, NOT_FINAL, INTACT, False, False),
    "the writes are undone already": (MASKED_CRASH, NOT_FINAL, Facts(is_undone=True), False, False),
    "a raised refusal is no crash": (RAISED_404, FINAL, INTACT, False, False),
    "a raised refusal after a deadlock is one": (RAISED_404, FINAL, AFTER_DEADLOCK, False, True),
    "a returned 500 is no crash": (result(Kind.FAILURE, 500), FINAL, INTACT, False, False),
}


@pytest.mark.parametrize(("result", "ruling", "facts", "handler_wrote", "is_undone"), CRASHES.values(), ids=CRASHES)
def test_which_crashes_are_undone_before_the_decision(result, ruling, facts, handler_wrote, is_undone):
    ending = classify(result, ruling, facts, handler_wrote=handler_wrote)
    assert endings.must_undo_crash(ending, facts) is is_undone


IN_TRANSACTION = {
    "a final response": (DECLINED, FINAL, Facts(find_written=must_not_be_asked), Action.SEAL),
    "a final error in a broken transaction": (DECLINED, FINAL, BROKEN, Action.SEAL),
    "no error is final after a time-out": (DECLINED, FINAL, AFTER_TIME_OUT, Action.RELEASE),
    "a success is final after a time-out": (CREATED, FINAL, AFTER_TIME_OUT, Action.SEAL),
    "a page of errors may be final after a time-out": (PAGE, FINAL, AFTER_TIME_OUT, Action.SEAL),
    "a broken transaction": (INVALID, NOT_FINAL, BROKEN, Action.RELEASE),
    "a failure asks for no writes": (CRASH, NOT_FINAL, Facts(find_written=must_not_be_asked), Action.RELEASE),
    "a refusal without a write": (INVALID, NOT_FINAL, INTACT, Action.RELEASE),
    "a refusal after a write to the session": (INVALID, NOT_FINAL, AFTER_SESSION, Action.COMMIT_AND_RELEASE),
    "a refusal after an effect": (INVALID, NOT_FINAL, AFTER_EFFECT, Action.SEAL_UNTIL_CORRECTED),
    "a special key has its own row": (PAGE_WITH_NEW_KEY, NOT_FINAL, INTACT, Action.SEAL_PROVISIONALLY),
    "but not after a failure": (CRASH._replace(special_key=SpecialKey.REPLACED), NOT_FINAL, INTACT, Action.RELEASE),
    "nor after a masked crash": (
        MASKED_CRASH._replace(special_key=SpecialKey.REPLACED), NOT_FINAL, INTACT, Action.RELEASE,
    ),
}  # fmt: skip


@pytest.mark.parametrize(("result", "ruling", "facts", "action"), IN_TRANSACTION.values(), ids=IN_TRANSACTION)
def test_the_action_in_atomic_and_leased_mode(result, ruling, facts, action):
    assert endings.decide_in_transaction(classify(result, ruling, facts), facts) is action


@pytest.mark.parametrize(("facts", "action"), [(INTACT, Action.SEAL), (BROKEN, Action.RELEASE)])
def test_a_crash_that_a_handler_has_made_up_for_is_sealed_if_it_can_commit(facts, action):
    ending = classify(MASKED_CRASH, NOT_FINAL, facts, handler_wrote=True)
    assert endings.decide_in_transaction(ending, facts) is action


BEFORE_SEAL = {
    "broken": (Action.SEAL, BROKEN, True),
    "broken and faulty": (Action.SEAL, Facts(is_broken=True, is_faulty=lambda: True), False),
    "not broken": (Action.SEAL, Facts(is_faulty=must_not_be_asked), False),
    "released": (Action.RELEASE, Facts(is_broken=True, is_faulty=must_not_be_asked), False),
}


@pytest.mark.parametrize(("action", "facts", "is_undone"), BEFORE_SEAL.values(), ids=BEFORE_SEAL)
def test_which_responses_are_sealed_without_their_writes(action, facts, is_undone):
    assert endings.must_undo_before_seal(action, facts) is is_undone


AT_MOST_ONCE = {
    "a final response, even a 500": (CRASH, FINAL, Action.SEAL),
    "a crash that redirects": (result(Kind.MASKED_CRASH, 302, KeyError()), NOT_FINAL, Action.SEAL),
    "a crash with 200": (MASKED_CRASH, NOT_FINAL, Action.INTERRUPT),
    "a 500": (CRASH, NOT_FINAL, Action.INTERRUPT),
    "a 408": (result(Kind.REFUSAL, 408), NOT_FINAL, Action.INTERRUPT),
    "a 503 that is sent as 400": (result(Kind.REFUSAL, 400, Unavailable()), NOT_FINAL, Action.INTERRUPT),
    "a refusal": (INVALID, NOT_FINAL, Action.SEAL_UNTIL_CORRECTED),
    "a refusal that a rule would release": (INVALID, FORCED, Action.SEAL_UNTIL_CORRECTED),
    "a refusal under a form's key": (INVALID._replace(special_key=SpecialKey.SINGLE_USE), NOT_FINAL, Action.SEAL),
}


@pytest.mark.parametrize(("result", "ruling", "action"), AT_MOST_ONCE.values(), ids=AT_MOST_ONCE)
def test_the_action_in_at_most_once_mode(result, ruling, action):
    assert endings.decide_at_most_once(result, ruling) is action


BEFORE_FIRST_STEP = {
    "a page with a new key": (PAGE_WITH_NEW_KEY, lambda: NOT_FINAL, Action.SEAL_PROVISIONALLY),
    "such a page that a rule releases": (PAGE_WITH_NEW_KEY, lambda: FORCED, Action.RELEASE),
    "any other response": (DECLINED, must_not_be_asked, Action.RELEASE),
}


@pytest.mark.parametrize(("result", "find_ruling", "action"), BEFORE_FIRST_STEP.values(), ids=BEFORE_FIRST_STEP)
def test_the_action_in_phased_mode_before_the_first_step(result, find_ruling, action):
    assert endings.decide_before_first_step(result, find_ruling) is action
