"""Today's code on what the releases have stored, and beside the workers of the latest one.

All in one file, so that the databases are filled once.
"""

import json
import re
import signal
from ast import literal_eval
from itertools import permutations, product

import pytest
from django.db import connection

from django_idempotency.core.fingerprint import KEYED_SCHEMES
from tests.support.repository.releases import ROOT

from . import cases
from .workers import running, scratch_database

pytestmark = pytest.mark.wide

each_sealed = pytest.mark.parametrize("case", cases.SEALED, ids=lambda case: case["key"])
each_function = pytest.mark.parametrize("name", cases.FUNCTIONS)
on_postgresql = pytest.mark.skipif(connection.vendor != "postgresql", reason="needs PostgreSQL")


def replay_of(answer):
    return answer | {"replayed": True}


def changed(case):
    return case | {"body": case["body"].replace(cases.AMOUNT, "4712")}


def runs(worker, key):
    return len(worker.ask("effects_of", key=key).get("run", []))


def assert_replayed(upgrade, case):
    assert upgrade.new.ask("post", **case) == replay_of(upgrade.answers[case["key"]])
    assert upgrade.new.ask("effects_of", key=case["key"]) == upgrade.effects[case["key"]]


@pytest.fixture(params=["old first", "new first"])
def pair(request, rolling):
    """Two workers of a rolling deployment, and a key that no other test uses."""
    old, new = rolling.old, rolling.new
    key = re.sub(r"\W", "-", request.node.name)
    return (old, new, key) if request.param == "old first" else (new, old, key)


@each_sealed
def test_an_old_record_is_replayed_byte_for_byte_and_refuses_a_changed_body(upgrade, case):
    assert upgrade.new.ask("post", **case) == replay_of(upgrade.answers[case["key"]])
    assert upgrade.new.ask("post", **changed(case))["status"] == 422
    assert upgrade.new.ask("effects_of", key=case["key"]) == upgrade.effects[case["key"]]


def test_an_old_delivery_of_a_webhook_is_not_handled_again(upgrade, subtests):
    for case in cases.DELIVERIES:
        with subtests.test(case["key"]):
            assert_replayed(upgrade, case)


def test_old_records_are_replayed_after_encryption_keys_are_added(upgrade, subtests):
    with upgrade.new.encrypting():
        for case in cases.SEALED + cases.DELIVERIES:
            with subtests.test(case["key"]):
                assert_replayed(upgrade, case)


def test_old_encrypted_records_are_replayed(since_format_3, subtests):
    new = since_format_3.new
    (scheme,) = new.ask("list_schemes", keys=[case["key"] for case in cases.ENCRYPTED])
    assert scheme in KEYED_SCHEMES
    with new.encrypting():
        for case in cases.ENCRYPTED:
            with subtests.test(case["key"]):
                assert_replayed(since_format_3, case)


@each_function
def test_an_old_result_of_a_function_is_returned_and_refuses_changed_arguments(since_format_2, name):
    new = since_format_2.new
    assert new.ask("call", function=name, intent=name, amount=1) == since_format_2.results[name]
    assert new.ask("call", function=name, intent=name, amount=2) == {"refused": "key-reused"}
    assert runs(new, name) == 1


def test_old_stale_claims_are_taken_over_and_operations_finish_under_their_old_derived_keys(upgrade):
    """One test, because the sweeper takes whatever has not been retried before."""
    new = upgrade.new
    for case in cases.STALE_CLAIMS:
        answer = new.ask("post", **case)
        assert (answer["status"], answer["replayed"]) == (201, False)
        assert new.ask("post", **case) == replay_of(answer)
        assert runs(new, case["key"]) == 1
    for case in cases.STOPPED_OPERATIONS[:5]:
        assert new.ask("post", **changed(case))["status"] == 422
        assert new.ask("post", **case)["status"] == 201
    new.ask("sweep")
    assert new.ask("in_flight") == []

    for case in cases.STOPPED_OPERATIONS:
        answer = new.ask("post", **case)
        assert (answer["status"], answer["replayed"]) == (201, True)
        effects = new.ask("effects_of", key=case["key"])
        (plan,) = effects.pop("plan")
        authorise, capture, receipt = plan.split()
        assert effects == {"authorise": [authorise, authorise], "capture": [capture], "receipt": [receipt]}
        assert json.loads(answer["body"]) == {"receipt": receipt}


def test_counts_survive_the_migration(upgrade):
    assert sum(line[-1] for line in upgrade.counts_before) >= len(cases.SEALED)
    assert [line for line in upgrade.counts_before if line not in upgrade.counts_after] == []


@pytest.mark.parametrize("part", ["tables", pytest.param("functions", marks=on_postgresql), "permissions"])
def test_the_migrated_schema_equals_a_fresh_one(upgrade, fresh_schema, part):
    assert any("idempotency" in line for line in fresh_schema[part])
    assert upgrade.new.ask("describe")[part] == fresh_schema[part]


@on_postgresql
def test_the_sql_functions_of_a_release_are_installed_unchanged(since_format_2, fresh_schema):
    released = since_format_2.schema_before["functions"]
    assert released
    assert {name: fresh_schema["functions"].get(name) for name in released} == released


@each_sealed
def test_a_release_still_replays_its_records_after_the_migration(rolling, case):
    assert rolling.old.ask("post", **case) == replay_of(rolling.answers[case["key"]])


def test_a_new_worker_replays_what_an_old_one_stores_after_the_migration(rolling, subtests):
    for case in cases.SEALED + cases.DELIVERIES:
        with subtests.test(case["key"]):
            later = case | {"key": f"later-{case['key']}"}
            answer = rolling.old.ask("post", **later)
            effects = rolling.old.ask("effects_of", key=later["key"])
            assert (answer["status"], answer["replayed"]) == (rolling.answers[case["key"]]["status"], False)
            assert rolling.new.ask("post", **later) == replay_of(answer)
            assert rolling.new.ask("effects_of", key=later["key"]) == effects


def test_an_old_worker_replays_what_a_new_one_stores(rolling, subtests):
    for case in cases.SEALED + cases.DELIVERIES:
        with subtests.test(case["key"]):
            new_case = case | {"key": f"new-{case['key']}"}
            answer = rolling.new.ask("post", **new_case)
            effects = rolling.new.ask("effects_of", key=new_case["key"])
            assert (answer["status"], answer["replayed"]) == (rolling.answers[case["key"]]["status"], False)
            assert rolling.old.ask("post", **new_case) == replay_of(answer)
            assert rolling.new.ask("effects_of", key=new_case["key"]) == effects


@each_function
def test_of_old_and_new_workers_only_the_first_runs_a_function(pair, name):
    first, second, key = pair
    call = {"function": name, "intent": key, "amount": 1}
    result = first.ask("call", **call)
    assert "returned" in result
    assert second.ask("call", **call) == result
    assert runs(second, key) == 1


def test_an_old_call_that_spelled_out_a_default_is_replayed_without_it(since_format_2):
    result = since_format_2.new.ask("call", function="lookalike", intent="lookalike")
    assert result == since_format_2.results["lookalike"]


def test_a_new_worker_resumes_with_old_json_that_looks_like_typed_values(since_format_2):
    first, second, key = since_format_2.old, since_format_2.new, "resumed"
    assert first.ask("call", function="fails_once", intent=key) == {"refused": "outcome-unknown"}
    parameter, result = literal_eval(literal_eval(second.ask("call", function="fails_once", intent=key)["returned"]))
    assert parameter == result == literal_eval(first.ask("call", function="lookalike", intent=key)["returned"])


@on_postgresql
@pytest.mark.parametrize(("policy", "step"), [("impatient", "run"), ("leased", "run"), ("phased", "authorise")])
def test_old_and_new_workers_respect_each_others_claims(pair, policy, step):
    first, second, key = pair
    case = cases.request(key, f"/drf/{policy}/")
    assert first.ask("post", pause_in=step, **case) == "paused"
    duplicate = second.ask("post", **case)
    answer = first.ask("go on")
    assert (answer["status"], duplicate["status"]) == (201, 409)
    assert second.ask("post", **case) == replay_of(answer)
    assert len(second.ask("effects_of", key=key)[step]) == 1


@on_postgresql
@pytest.mark.parametrize("policy", ["default", "leased"])
def test_old_and_new_workers_that_race_for_a_key_run_it_once(pair, policy):
    *workers, key = pair
    for number in range(10):
        case = cases.request(f"{key}{number}", f"/drf/{policy}/")
        for worker in workers:
            worker.send("post", **case)
        won, lost = sorted((worker.receive() for worker in workers), key=lambda it: (it["status"], it["replayed"]))
        assert (won["status"], won["replayed"]) == (201, False)
        assert lost == replay_of(won) or lost["status"] == 409
        assert runs(workers[0], case["key"]) == 1


@on_postgresql
def test_workers_on_both_paths_and_an_old_one_that_race_for_a_key_run_it_once(rolling, folder):
    with running(ROOT, rolling.database, folder) as third:
        racers = [
            (rolling.old, "post", {}),
            (rolling.new, "post_on", {"claim_path": "functions"}),
            (third, "post_on", {"claim_path": "plain"}),
        ]
        races = product(("default", "leased"), ("run", "", ""), permutations(racers))
        for number, (policy, pause_in, order) in enumerate(races):
            case = cases.request(f"three-racers-{number}", f"/drf/{policy}/")
            (first, command, how), *others = order
            first.send(command, pause_in=pause_in, **how, **case)
            if pause_in:  # So each of them owns the key at some time, however slow it is.
                assert first.receive() == "paused"
            for worker, command, how in others:
                worker.send(command, **how, **case)
            if pause_in:
                first.send("go on")
            won, *lost = sorted((each[0].receive() for each in order), key=lambda it: (it["status"], it["replayed"]))
            assert (won["status"], won["replayed"]) == (201, False)
            assert all(each == replay_of(won) or each["status"] == 409 for each in lost)
            assert runs(first, case["key"]) == 1
            assert case["key"] not in first.ask("in_flight")


def test_an_unmigrated_format_1_database_gets_503_and_runs_nothing(release, folder):
    paths = [f"/{kind}/{policy}/" for kind in cases.KINDS for policy in ("default", "leased", "phased")]
    retries = [cases.request(f"retried-{number}", path) for number, path in enumerate(paths)]
    unseen = [cases.request(f"unseen-{number}", path) for number, path in enumerate(paths)]
    with scratch_database(folder) as database:
        with running(release(1), database, folder) as old:
            old.ask("install")
            assert {old.ask("post", **case)["status"] for case in retries} == {201}
        with running(ROOT, database, folder) as new:
            for case in retries + unseen:
                effects = new.ask("effects_of", key=case["key"])
                assert new.ask("post", **case)["status"] == 503
                assert new.ask("effects_of", key=case["key"]) == effects
            assert re.search(r"^django_idempotency.*\bmigrate\b", new.log.read_text(), re.MULTILINE)


def test_tombstones_and_operations_without_a_view_of_format_1_do_not_run_again(release, folder, monkeypatch):
    monkeypatch.setenv("SHOP_TOMBSTONES", "1")
    case = cases.request("buried", "/drf/default/")
    with scratch_database(folder) as database:
        with running(release(1), database, folder) as old:
            old.ask("install")
            result = old.ask("run_operation", key="job", intent="job")
            assert old.ask("post", **case)["status"] == 201
            if connection.vendor == "postgresql":
                old.ask("execute", statement="CREATE TABLE graves PARTITION OF idempotency_tombstone DEFAULT")
            old.ask("bury", key="buried")
        with running(ROOT, database, folder) as new:
            new.ask("migrate")
            assert (new.ask("post", **case)["status"], runs(new, "buried")) == (422, 1)
            assert new.ask("run_operation", key="job", intent="job") == result
            assert new.ask("run_operation", key="job", intent="another") == "key-reused"
            assert new.ask("days_left", key="job") == 31


def test_the_schema_of_a_later_version_gets_503_and_is_named_in_the_log(folder):
    case = cases.request("later", "/drf/default/")
    with scratch_database(folder) as database, running(ROOT, database, folder) as worker:
        worker.ask("install")
        assert worker.ask("post", **case)["status"] == 201
        for statement in (
            "ALTER TABLE idempotency_key RENAME COLUMN fingerprint TO digest",
            "INSERT INTO django_migrations (app, name, applied) VALUES ('django_idempotency', '0099_x', '2030-01-01')",
        ):
            worker.ask("execute", statement=statement)
        assert (worker.ask("post", **case)["status"], runs(worker, "later")) == (503, 1)
        assert re.search(r"later version .*0099_x", worker.log.read_text())


def test_typed_values_of_format_3_come_back_with_their_types(from_format_3):
    assert "Decimal('0.30')" in from_format_3.results["typed"]["returned"]
    assert from_format_3.new.ask("call", function="typed", intent="typed", amount=1) == from_format_3.results["typed"]
    assert runs(from_format_3.new, "typed") == 1


@pytest.mark.full
@pytest.mark.parametrize("number", [3, 4, 5, 6, "0.9.0"])
def test_an_operation_that_an_earlier_format_has_encrypted_is_finished(release, folder, monkeypatch, number):
    monkeypatch.setenv("SHOP_ENCRYPTION_KEYS", "k" * 32)
    case = cases.request("secret", "/drf/phased/")
    with scratch_database(folder) as database, running(release(number), database, folder) as old:
        old.ask("install")
        old.ask("post_and_die", step="capture", **case)
        with running(ROOT, database, folder) as new:
            new.ask("migrate")
            new.ask("age_claims")
            answer = new.ask("post", **case)
            assert (answer["status"], len(new.ask("effects_of", key="secret")["authorise"])) == (201, 1)
            assert new.ask("post", **case) == replay_of(answer)


@pytest.mark.full
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_calls_that_format_4_has_left_are_answered_and_swept(release, folder, monkeypatch, is_encrypted):
    if is_encrypted:
        monkeypatch.setenv("SHOP_ENCRYPTION_KEYS", "k" * 32)
    with scratch_database(folder) as database, running(release(4), database, folder) as old:
        old.ask("install")
        for key in ("answered", "swept"):
            old.ask("post_and_die", step="capture", **cases.request(key, "/drf/phased/"))
        with running(ROOT, database, folder) as new:
            new.ask("migrate")
            assert new.ask("age_claims") == 2
            (derived_key,) = new.ask("effects_of", key="answered")["capture"]
            assert new.ask("answer", derived_key=derived_key) is True
            assert len(new.ask("in_flight")) == 1
            new.ask("sweep")
            assert new.ask("in_flight") == []


def test_an_old_worker_finishes_a_new_call_that_was_not_executed(rolling):
    call = {"function": "busy_bank", "intent": "busy"}
    assert rolling.new.ask("call", **call) == {"refused": "outcome-unknown"}
    rolling.new.ask("age_claims")
    assert "replayed=False" in rolling.old.ask("call", **call)["returned"]
    assert "replayed=True" in rolling.new.ask("call", **call)["returned"]


@pytest.mark.parametrize("upgrade", [*(f"from_format_{n}" for n in (4, 5, 6, 7)), "from_latest_release"], indirect=True)
def test_a_new_worker_finishes_an_old_call_that_was_not_executed(upgrade):
    call = {"function": "busy_bank", "intent": "busy-before"}
    assert upgrade.old.ask("call", **call) == {"refused": "outcome-unknown"}
    upgrade.old.ask("age_claims")
    assert "returned" in upgrade.new.ask("call", **call)


def test_an_old_staged_task_is_sent(since_format_3):
    since_format_3.old.ask("stage_task", text="old")
    assert since_format_3.new.ask("send_tasks") == {"sent": ["[['old'], {'amount': Decimal('0.30')}]"], "kept": 0}


def test_old_and_new_sweepers_send_each_others_staged_tasks(pair):
    first, second, _ = pair
    first.ask("stage_task", text="first")
    assert second.ask("send_tasks") == {"sent": ["[['first'], {'amount': Decimal('0.30')}]"], "kept": 0}


def test_a_lost_task_that_format_6_has_sent_before_the_migration_is_sent_again(release, folder):
    with scratch_database(folder) as database:
        with running(release(6), database, folder) as old:
            old.ask("install")
            (lost,) = old.ask("send_reminder", intent="lost")
        with running(ROOT, database, folder) as new:
            new.ask("migrate")
            assert_sent_again(lost, "lost", sweeper=new, worker=new)


def test_old_and_new_workers_send_each_others_lost_tasks_again_and_run_the_copies(pair):
    first, second, key = pair
    (lost,) = first.ask("send_reminder", intent=key)
    assert_sent_again(lost, key, sweeper=second, worker=first)


def assert_sent_again(lost, key, *, sweeper, worker):
    assert sweeper.ask("resend_reminders", minutes_later=0) == []
    (copy,) = sweeper.ask("resend_reminders", minutes_later=11)
    assert (copy["headers"]["id"], copy["body"]) == (lost["headers"]["id"], lost["body"])
    worker.ask("run_reminder", message=copy)
    assert worker.ask("count_tasks") == 0
    sweeper.ask("run_reminder", message=lost)  # It was only late.
    assert worker.ask("effects_of", key=key) == {"run": ["Decimal('0.30')"]}


def leave_reserved_etag(worker):
    """Return the request of an operation that has reserved an ETag, and whose process was killed."""
    case = cases.request("reserved", f"/orders/{worker.ask('add_order')}/pay/") | {"if_match": '"1"'}
    assert worker.ask("post_and_die", step="capture", **case) == -signal.SIGKILL, worker.log.read_text()
    worker.ask("age_claims")
    return case


@pytest.mark.full
def test_an_etag_that_format_6_has_reserved_is_refused_until_a_sweeper_raises_the_version(release, folder, monkeypatch):
    monkeypatch.setenv("SHOP_URLS", "shop.reserved")
    with scratch_database(folder) as database:
        with running(release(6), database, folder) as old:
            old.ask("install")
            case = leave_reserved_etag(old)
        with running(ROOT, database, folder) as new:
            new.ask("migrate")
            assert new.ask("post", **case | {"key": "rival"})["status"] == 412
            new.ask("sweep")
            assert new.ask("order_version") == 2
            answer = new.ask("post", **case)
            assert (answer["status"], answer["replayed"]) == (201, True)


def test_an_old_worker_finishes_an_operation_whose_call_a_new_one_has_given_up(from_latest_release):
    old, new, call = from_latest_release.old, from_latest_release.new, {"function": "gives_up", "intent": "given-up"}
    for _ in range(2):
        assert new.ask("call", **call) == {"refused": "outcome-unknown"}
        new.ask("age_claims")
    assert old.ask("call", **call) == new.ask("call", **call) == {"returned": "'declined'"}
    assert runs(new, "given-up") == 2


@pytest.mark.parametrize("upgrade", ["from_format_7"], indirect=True)
def test_an_old_operation_with_a_password_among_its_parameters_is_finished(upgrade):
    old, new = upgrade.old, upgrade.new
    call = {"function": "sign_up", "intent": "signed-up", "account": {"password": "secret"}}
    assert old.ask("call", **call) == {"refused": "outcome-unknown"}
    old.ask("age_claims")
    assert "returned" in new.ask("call", **call)
    effects = new.ask("effects_of", key="signed-up")
    assert {step: len(details) for step, details in effects.items()} == {"reserve": 1, "run": 2, "finish": 1}


@pytest.mark.parametrize("upgrade", ["from_format_7"], indirect=True)
def test_an_old_task_that_was_staged_without_resend_after_runs_although_it_has_no_row(upgrade):
    (message,) = upgrade.old.ask("send_reminder", intent="without-row", by_default=True)
    upgrade.new.ask("run_reminder", message=message)
    assert (runs(upgrade.new, "without-row"), upgrade.new.ask("count_tasks")) == (1, 0)
