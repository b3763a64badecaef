"""Workers of the latest release beside today's, and after a rollback, with and without ENCRYPTION_KEYS."""

import json
import signal
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace
from unittest.mock import patch
from uuid import uuid4

import pytest

from tests.support.repository.releases import ROOT

from . import cases
from .workers import running, scratch_database

pytestmark = pytest.mark.wide

each_side = pytest.mark.parametrize("first", ["old", "new"])
each_earlier_mode = pytest.mark.parametrize("path", [f"/drf/was_{mode}/" for mode in ("atomic", "leased", "phased")])

AT_MOST_ONCE = "/drf/was_atomic/"


@contextmanager
def running_workers(codes, database, folder, **environment):
    """Two workers of each code. The "dying" ones never serve themselves, so they have no threads and can fork."""
    codes = codes | {f"dying {name}": code for name, code in codes.items()}
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patched:
            for name, value in {"SHOP_URLS": "shop.reserved", **environment}.items():
                patched.setenv(name, value)
            workers = {name: stack.enter_context(running(code, database, folder)) for name, code in codes.items()}
        yield workers


@pytest.fixture(scope="module")
def database(folder):
    with scratch_database(folder) as database:
        yield database


@pytest.fixture(scope="module")
def deployment(release, database, folder):
    with running_workers({"old": release("latest"), "new": ROOT}, database, folder) as workers:
        workers["old"].ask("install")
        workers["new"].ask("migrate")
        yield workers


@pytest.fixture(scope="module")
def earlier_modes(release, deployment, database, folder):
    """Add workers of the latest release, whose views do not have AT_MOST_ONCE mode yet."""
    codes = {"earlier": release("latest")}
    with running_workers(codes, database, folder, SHOP_EARLIER_MODES="1") as workers, patch.dict(deployment, workers):
        yield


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
    assert sides.old.ask("post", **case) == replay_of(answer)
    assert sides.new.ask("post", **case) == replay_of(answer)
    assert count_effects(sides, case["key"]) == effects


def assert_interrupted(sides, case, runs=1):
    for side in (sides.old, sides.new):
        side.ask("sweep")
        side.ask("prune")
        answer = side.ask("post", **case)
        assert (answer["status"], "#interrupted" in answer["body"], count_effects(sides)) == (500, True, {"run": runs})


@pytest.mark.parametrize("status", [201, 400, 412, 429])
def test_no_side_runs_a_recorded_request_of_at_most_once_mode_again(sides, status):
    case = cases.request(sides.key, f"{AT_MOST_ONCE}?status={status}")
    assert_retries_run_nothing(sides, case, sides.new.ask("post", **case))


@pytest.mark.parametrize("end", ["kill", 408, 503])
def test_no_side_runs_an_interrupted_request_again(sides, end):
    case = cases.request(sides.key, f"{AT_MOST_ONCE}?status={end}")
    if end == "kill":
        die_in("run", sides, "new", case)
    else:
        assert sides.new.ask("post", **case)["status"] == end
    sides.old.ask("age_claims", minutes=60)  # Any other claim would be stale by now.
    assert_interrupted(sides, case)


def release_by_command(side, key):
    side.ask("command", arguments=["release", key, "--whatever-happened", "--reason", "Looked it up."])


@each_side
@pytest.mark.parametrize(("path", "step"), [(AT_MOST_ONCE, "run"), ("/drf/phased/", "authorise")])
def test_no_side_replays_runs_or_chokes_on_the_copies_that_releases_leave(sides, first, path, step):
    case, retrying = cases.request(sides.key, path), sides.workers[first]
    for _ in range(2):
        die_in(step, sides, first, case)
        release_by_command(sides.new, sides.key)
    effects = count_effects(sides)
    for side in (sides.old, sides.new):
        side.ask("sweep")
        side.ask("prune")
        assert side.ask("command", arguments=["show", sides.key, "--body"]).count(f" {sides.key}\n") == 2
    assert (count_effects(sides), sides.new.ask("statuses_of", key=sides.key)) == (effects, [1000, 1000])

    answer = retrying.ask("post", **case)
    assert (answer["status"], answer["replayed"]) == (201, False)
    assert sum(count_effects(sides).values()) > sum(effects.values())
    assert_retries_run_nothing(sides, case, answer)
    assert sides.new.ask("statuses_of", key=sides.key) == [201, 1000, 1000]


def test_after_a_rollback_the_copy_of_a_release_is_forgotten_and_its_key_can_be_released_again(sides):
    case = cases.request(sides.key, AT_MOST_ONCE)
    die_in("run", sides, "new", case)
    release_by_command(sides.new, sides.key)

    def show():
        arguments = ["show", sides.key, "--body", "--json"]
        return json.loads(sides.new.ask("command", arguments=arguments))["databases"][0]["records"]

    (copy,) = show()
    assert copy["request"] == f"POST {AT_MOST_ONCE}"
    sides.old.ask("command", arguments=["forget", "--scope", copy["scope"]])
    assert show()[0]["request"] is None

    die_in("run", sides, "old", case)
    release_by_command(sides.old, show()[1]["id"])
    assert sides.new.ask("statuses_of", key=sides.key) == [1000, 1000]
    assert_retries_run_nothing(sides, case, sides.old.ask("post", **case))
    assert count_effects(sides) == {"run": 3}


@each_side
def test_each_side_prunes_the_copy_of_a_release_once_it_has_expired(sides, first):
    die_in("run", sides, "new", cases.request(sides.key, AT_MOST_ONCE))
    release_by_command(sides.new, sides.key)
    sides.new.ask("expire", key=sides.key)
    sides.workers[first].ask("prune")
    assert sides.new.ask("statuses_of", key=sides.key) == []


@each_side
def test_no_side_runs_an_interrupted_correction_again(sides, first):
    refused, corrected = (cases.request(sides.key, f"{AT_MOST_ONCE}?status={status}") for status in (400, 201))
    assert sides.new.ask("post", **refused)["status"] == 400
    die_in("run", sides, first, corrected)
    assert_interrupted(sides, corrected, runs=2)
    assert_interrupted(sides, refused, runs=2)


@each_side
def test_a_running_correction_keeps_the_other_side_waiting(sides, first):
    refused, corrected = (cases.request(sides.key, f"{AT_MOST_ONCE}?status={status}") for status in (400, 201))
    owner, other = (sides.old, sides.new) if first == "old" else (sides.new, sides.old)
    sides.new.ask("post", **refused)
    assert owner.ask("post", pause_in="run", **corrected) == "paused"
    try:
        duplicate = other.ask("post", **corrected)
    finally:
        answer = owner.ask("go on")
    assert (duplicate["status"], answer["status"], count_effects(sides)) == (409, 201, {"run": 2})
    assert_retries_run_nothing(sides, corrected, answer)


@each_earlier_mode
def test_a_view_that_now_has_at_most_once_mode_replays_what_its_earlier_mode_has_answered(earlier_modes, sides, path):
    case = cases.request(sides.key, path)
    answer = sides.workers["earlier"].ask("post", **case)
    assert answer["status"] == 201
    assert_retries_run_nothing(sides, case, answer)


def test_a_view_that_now_has_at_most_once_mode_does_not_begin_an_old_operation_anew(earlier_modes, sides):
    case = cases.request(sides.key, "/drf/was_phased/")
    die_in("capture", sides, "earlier", case)
    sides.new.ask("post", **case)
    sides.new.ask("sweep")
    assert sides.new.ask("post", **case)["status"] == 201
    assert count_effects(sides) == {"plan": 1, "authorise": 1, "capture": 2, "receipt": 1}


def test_a_stale_old_lease_that_at_most_once_mode_has_taken_over_is_not_taken_back(earlier_modes, sides):
    case = cases.request(sides.key, "/drf/was_leased/")
    die_in("run", sides, "earlier", case)
    die_in("run", sides, "new", case)
    assert_interrupted(sides, case)


@each_side
def test_a_recorded_refusal_is_corrected_once_by_the_other_side(sides, first):
    refused = cases.request(sides.key, "/drf/default/?status=400")
    corrected = cases.request(sides.key, "/drf/default/")
    assert sides.workers[first].ask("post", **refused)["status"] == 400
    answer = (sides.new if first == "old" else sides.old).ask("post", **corrected)
    assert (answer["status"], count_effects(sides)) == (201, {"run": 2})
    assert_retries_run_nothing(sides, corrected, answer)


@each_side
def test_the_other_side_takes_over_a_stale_lease_whose_writes_are_rolled_back(sides, first):
    case = cases.request(sides.key, "/drf/leased/")
    die_in("run", sides, first, case)
    answer = (sides.new if first == "old" else sides.old).ask("post", **case)
    assert (answer["status"], count_effects(sides)) == (201, {"run": 1})
    assert_retries_run_nothing(sides, case, answer)


each_finish = pytest.mark.parametrize("how", ["retry", "sweep"])


def finish(sides, case, first, how):
    """Let the other side finish an operation that has died in its capture. Return the response."""
    finisher = "new" if first == "old" else "old"
    assert sides.new.ask("request_line_of", key=sides.key) == f"POST {case['path']}"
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


@each_side
@each_finish
def test_an_operation_is_finished_by_the_other_side_under_its_derived_keys(sides, first, how):
    case = cases.request(sides.key, "/drf/phased/")
    die_in("capture", sides, first, case)
    assert_retries_run_nothing(sides, case, finish(sides, case, first, how))


@each_side
@each_finish
def test_a_reserved_etag_keeps_rivals_away_until_the_other_side_has_finished(sides, first, how):
    case = cases.request(sides.key, f"/orders/{sides.new.ask('add_order')}/pay/") | {"if_match": '"1"'}
    rival = case | {"key": f"rival-{sides.key}"}
    die_in("capture", sides, first, case)
    assert [each.ask("post", **rival)["status"] for each in (sides.old, sides.new)] == [412, 412]
    assert_retries_run_nothing(sides, case, finish(sides, case, first, how))
    assert [each.ask("post", **rival)["status"] for each in (sides.old, sides.new)] == [412, 412]
    assert (sides.new.ask("order_version"), count_effects(sides, rival["key"])) == (2, {})


def test_each_side_replays_an_operation_that_has_noted_its_order(sides):
    case = cases.request(sides.key, f"/orders/{sides.new.ask('add_order')}/ship/") | {"if_match": '"1"'}
    answer = sides.new.ask("post", **case)
    assert (answer["status"], ":rows" in sides.new.ask("headers_of", key=sides.key)) == (201, True)
    assert_retries_run_nothing(sides, case, answer)


@each_side
def test_the_retry_of_a_conditional_request_gets_no_412(sides, first):
    case = cases.request(sides.key, f"/edits/{sides.new.ask('add_order')}/edit/") | {"if_match": '"1"'}
    answer = sides.workers[first].ask("post", **case)
    assert_retries_run_nothing(sides, case, answer)
    assert (answer["status"], sides.new.ask("order_version"), count_effects(sides)) == (201, 2, {"run": 1})


@each_side
def test_a_held_task_is_sent_once_by_the_other_side_and_never_if_it_is_in_doubt(sides, first):
    sweeper = sides.new if first == "old" else sides.old
    holder = sides.workers[first]
    holder.ask("hold_task", text=sides.key, dies_at="before_hooks")
    holder.ask("hold_task", text=f"in doubt {sides.key}", dies_at="before_sent")
    assert sweeper.ask("send_tasks") == {"sent": [f"[['{sides.key}'], {{'amount': 1}}]"], "kept": 1}
    assert holder.ask("send_tasks") == {"sent": [], "kept": 1}
    (scope,) = sides.new.ask("read_scopes_of_tasks")
    assert scope.endswith("_write_and_delay:RUN")
    holder.ask("discard_tasks")


def test_a_rollback_passes_its_checks_serves_new_keys_and_keeps_the_new_records(sides):
    before, after = (cases.request(f"{sides.key}-{when}", "/drf/default/") for when in ("before", "after"))
    interrupted = cases.request(sides.key, f"{AT_MOST_ONCE}?status=502")
    answer = sides.new.ask("post", **before)
    assert sides.new.ask("post", **interrupted)["status"] == 502
    sides.old.ask("migrate")
    assert_interrupted(sides, interrupted)
    assert_retries_run_nothing(sides, before, answer)
    answer = sides.old.ask("post", **after)
    assert answer["status"] == 201
    assert sides.old.ask("post", **after) == replay_of(answer)
