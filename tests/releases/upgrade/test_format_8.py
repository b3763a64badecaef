"""Workers of 0.9.0 beside today's, and after a rollback, with and without ENCRYPTION_KEYS.

They cannot compare a fingerprint of format 8. So they must answer 503, and neither 422 nor run anything.
"""

import json
import signal
from contextlib import ExitStack
from types import SimpleNamespace
from uuid import uuid4

import pytest
from django.db import connection

from django_idempotency.core.errors import StoreUnavailable
from tests.support.repository.releases import ROOT

from . import cases
from .workers import running, scratch_database

pytestmark = pytest.mark.wide

each_side = pytest.mark.parametrize("first", ["old", "new"])


@pytest.fixture(scope="module")
def deployment(release, folder):
    """Two workers of each side. The "dying" ones never serve themselves, so they have no threads and can fork."""
    codes = {"old": release("0.9.0"), "new": ROOT, "dying old": release("0.9.0"), "dying new": ROOT}
    with scratch_database(folder) as database, ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("SHOP_URLS", "shop.reserved")
            workers = {name: stack.enter_context(running(code, database, folder)) for name, code in codes.items()}
        workers["old"].ask("install")
        workers["new"].ask("migrate")
        yield workers


@pytest.fixture(params=["default settings", "encryption keys"])
def sides(request, deployment):
    is_encrypted = request.param == "encryption keys"
    with ExitStack() as stack:
        for worker in deployment.values():
            stack.enter_context(worker.encrypting(is_encrypted))
        old, new = deployment["old"], deployment["new"]
        yield SimpleNamespace(old=old, new=new, workers=deployment, key=uuid4().hex, is_encrypted=is_encrypted)


def replay_of(answer):
    return answer | {"replayed": True}


def count_effects(sides, key=None):
    return {step: len(details) for step, details in sides.new.ask("effects_of", key=key or sides.key).items()}


def die_in(step, sides, first, case):
    dying = sides.workers[f"dying {first}"]
    assert dying.ask("post_and_die", step=step, **case) == -signal.SIGKILL, dying.log.read_text()
    dying.ask("age_claims")


def assert_retries_run_nothing(sides, case, answer):
    effects = count_effects(sides, case["key"])
    of_old = sides.old.ask("post", **case)
    assert of_old == replay_of(answer) or of_old["status"] == 503
    assert sides.new.ask("post", **case) == replay_of(answer)
    assert count_effects(sides, case["key"]) == effects


@each_side
def test_a_view_or_a_webhook_runs_once(sides, first, subtests):
    for case in cases.SEALED + cases.DELIVERIES:
        with subtests.test(case["key"]):
            own = case | {"key": f"{sides.key}-{case['key']}"}
            answer = sides.workers[first].ask("post", **own)
            assert (answer["status"], answer["replayed"]) == (402 if "refusal" in case["key"] else 201, False)
            assert_retries_run_nothing(sides, own, answer)


def test_the_retry_of_a_large_body_in_another_order_gets_no_422(sides):
    case = cases.request(sides.key, "/drf/default/", **cases.LARGE_JSON)
    answer = sides.new.ask("post", **case)
    assert_retries_run_nothing(sides, case | {"body": json.dumps(json.loads(case["body"]), sort_keys=True)}, answer)


def test_an_old_worker_runs_neither_a_recorded_refusal_nor_its_correction(sides):
    refused = cases.request(sides.key, "/drf/default/?status=400")
    corrected = cases.request(sides.key, "/drf/default/")
    assert sides.new.ask("post", **refused)["status"] == 400
    assert [sides.old.ask("post", **case)["status"] for case in (refused, corrected)] == [503, 503]
    die_in("run", sides, "new", corrected)
    sides.old.ask("sweep")
    assert [sides.old.ask("post", **case)["status"] for case in (refused, corrected)] == [503, 503]
    answer = sides.new.ask("post", **corrected)
    assert (answer["status"], count_effects(sides)) == (201, {"run": 2})
    assert_retries_run_nothing(sides, corrected, answer)


@pytest.mark.skipif(connection.vendor != "postgresql", reason="needs PostgreSQL")
@each_side
@pytest.mark.parametrize(("policy", "step"), [("impatient", "run"), ("leased", "run"), ("phased", "authorise")])
def test_a_duplicate_of_a_running_request_is_told_to_retry(sides, first, policy, step):
    case = cases.request(sides.key, f"/drf/{policy}/")
    owner, other = (sides.old, sides.new) if first == "old" else (sides.new, sides.old)
    assert owner.ask("post", pause_in=step, **case) == "paused"
    duplicate = other.ask("post", **case)
    answer = owner.ask("go on")
    assert duplicate["status"] in (409, 503)
    assert (answer["status"], count_effects(sides)[step]) == (201, 1)
    assert_retries_run_nothing(sides, case, answer)


@each_side
def test_the_other_side_takes_over_a_stale_lease_whose_writes_are_rolled_back(sides, first):
    case = cases.request(sides.key, "/drf/leased/")
    die_in("run", sides, first, case)
    answer = (sides.new if first == "old" else sides.old).ask("post", **case)
    assert (answer["status"], count_effects(sides)) == (201, {"run": 1})
    assert_retries_run_nothing(sides, case, answer)


@each_side
def test_a_function_runs_once(sides, first):
    call = {"function": "typed", "intent": sides.key, "amount": 1}
    result = sides.workers[first].ask("call", **call)
    assert "returned" in result
    assert sides.old.ask("call", **call) == (result if first == "old" else {"refused": StoreUnavailable.slug})
    assert (sides.new.ask("call", **call), count_effects(sides)) == (result, {"run": 1})


FINISHES = [("old", "new", "retry"), ("old", "new", "sweep"), ("new", "old", "sweep")]
each_finish = pytest.mark.parametrize(("first", "finisher", "how"), FINISHES)


def assert_old_sweeper_refuses(sides, case):
    """It cannot read steps that are encrypted one by one. It must neither release the key nor begin anew."""
    before = sides.new.ask("effects_of", key=sides.key), sides.new.ask("progress_of", key=sides.key)
    sides.old.ask("sweep")
    assert "another version" in sides.new.ask("reason_of", key=sides.key)
    sides.old.ask("age_claims")
    assert sides.old.ask("post", **case)["status"] == 503
    assert (sides.new.ask("effects_of", key=sides.key), sides.new.ask("progress_of", key=sides.key)) == before
    sides.new.ask("end_pauses")


def finish(sides, case, first, finisher, how):
    """Let the other side finish an operation that has died in its capture, if it can. Return the response."""
    if first == "new":
        assert sides.old.ask("post", **case)["status"] == 503
    if first == "new" and sides.is_encrypted:
        assert_old_sweeper_refuses(sides, case)
        finisher = "new"
    if how == "retry":
        assert sides.workers[finisher].ask("post", **case)["status"] == 201
    else:
        sides.workers[finisher].ask("sweep")
    answer = sides.new.ask("post", **case)
    assert (answer["status"], answer["replayed"]) == (201, True)
    effects = sides.new.ask("effects_of", key=sides.key)
    (plan,) = effects.pop("plan")
    authorise, capture, receipt = plan.split()
    assert effects == {"authorise": [authorise], "capture": [capture, capture], "receipt": [receipt]}
    return answer


@each_finish
@pytest.mark.parametrize("content", [{}, cases.LARGE_JSON], ids=["small", "large"])
def test_an_operation_is_finished_by_the_other_side_under_its_derived_keys(sides, first, finisher, how, content):
    case = cases.request(sides.key, "/drf/phased/", **content)
    die_in("capture", sides, first, case)
    assert_retries_run_nothing(sides, case, finish(sides, case, first, finisher, how))


def test_an_old_operation_with_a_password_among_its_parameters_is_finished(sides):
    call = {"function": "sign_up", "intent": sides.key, "account": {"password": "secret"}}
    assert sides.old.ask("call", **call) == {"refused": "outcome-unknown"}
    sides.old.ask("age_claims")
    assert "returned" in sides.new.ask("call", **call)
    assert count_effects(sides) == {"reserve": 1, "run": 2, "finish": 1}


@each_finish
def test_a_reserved_etag_keeps_rivals_away_until_the_other_side_has_finished(sides, first, finisher, how):
    case = cases.request(sides.key, f"/orders/{sides.new.ask('add_order')}/pay/") | {"if_match": '"1"'}
    rival = case | {"key": f"rival-{sides.key}"}
    die_in("capture", sides, first, case)
    assert [each.ask("post", **rival)["status"] for each in (sides.old, sides.new)] == [412, 412]
    assert_retries_run_nothing(sides, case, finish(sides, case, first, finisher, how))
    assert [each.ask("post", **rival)["status"] for each in (sides.old, sides.new)] == [412, 412]
    assert (sides.new.ask("order_version"), count_effects(sides, rival["key"])) == (2, {})


@each_side
def test_the_retry_of_a_conditional_request_gets_no_412(sides, first):
    case = cases.request(sides.key, f"/edits/{sides.new.ask('add_order')}/edit/") | {"if_match": '"1"'}
    answer = sides.workers[first].ask("post", **case)
    assert_retries_run_nothing(sides, case, answer)
    assert (answer["status"], sides.new.ask("order_version"), count_effects(sides)) == (201, 2, {"run": 1})


@each_side
def test_a_staged_task_is_sent_by_the_other_side(sides, first):
    stager, sweeper = (sides.old, sides.new) if first == "old" else (sides.new, sides.old)
    stager.ask("stage_task", text="staged")
    assert sweeper.ask("send_tasks") == {"sent": ["[['staged'], {'amount': Decimal('0.30')}]"], "kept": 0}


@each_side
def test_a_lost_task_is_sent_again_by_the_other_side_and_its_copies_run_once(sides, first):
    worker, other = (sides.old, sides.new) if first == "old" else (sides.new, sides.old)
    (lost,) = worker.ask("send_reminder", intent=sides.key)
    (copy,) = other.ask("resend_reminders", minutes_later=11)
    worker.ask("run_reminder", message=copy)
    other.ask("run_reminder", message=lost)  # It was only late.
    assert (count_effects(sides), worker.ask("count_tasks")) == ({"run": 1}, 0)


def test_a_task_that_an_old_release_has_staged_without_resend_after_runs_although_it_has_no_row(sides):
    (message,) = sides.old.ask("send_reminder", intent=sides.key, by_default=True)
    sides.new.ask("run_reminder", message=message)
    assert (count_effects(sides), sides.new.ask("count_tasks")) == ({"run": 1}, 0)


def test_a_task_that_an_old_worker_has_run_gets_no_copy_when_its_record_of_one_day_may_be_gone(sides):
    (message,) = sides.new.ask("send_reminder", intent=sides.key, by_default=True)
    sides.old.ask("run_reminder", message=message)
    (copy,) = sides.new.ask("resend_reminders", minutes_later=6)
    sides.old.ask("run_reminder", message=copy)
    assert sides.new.ask("resend_reminders", minutes_later=13 * 60) == []
    assert (count_effects(sides), sides.new.ask("count_tasks")) == ({"run": 1}, 1)
    sides.new.ask("discard_tasks")


def test_an_old_sweeper_never_sends_a_held_task_and_makes_no_new_one_send_it_twice(sides):
    old, new, key = sides.old, sides.new, sides.key
    new.ask("hold_task", text=key, dies_at="before_hooks")
    new.ask("hold_task", text=f"in doubt {key}", dies_at="before_sent")
    assert old.ask("send_tasks") == {"sent": [], "kept": 2}
    assert new.ask("send_tasks") == {"sent": [f"[['{key}'], {{'amount': 1}}]"], "kept": 1}
    for sweeper in old, new:
        assert sweeper.ask("send_tasks") == {"sent": [], "kept": 1}
    new.ask("discard_tasks")


def test_a_rollback_passes_its_checks_serves_new_keys_and_keeps_the_records_of_format_8(sides):
    before, after = (cases.request(f"{sides.key}-{when}", "/drf/default/") for when in ("before", "after"))
    answer = sides.new.ask("post", **before)
    for command in ("migrate", "sweep", "prune"):
        sides.old.ask(command)
    assert_retries_run_nothing(sides, before, answer)
    answer = sides.old.ask("post", **after)
    assert answer["status"] == 201
    assert sides.old.ask("post", **after) == replay_of(answer)
