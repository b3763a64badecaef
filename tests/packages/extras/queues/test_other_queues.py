"""Messages of Huey, Django Q, django-rq, Dramatiq and django-tasks-redis are deferred. Each has its real worker."""

import pickle
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import uuid4

import pytest
from django.db import connection

from tests.support.timing.waiting import eventually

from .shop import Shop

pytestmark = pytest.mark.thorough

ON_REDIS = ["huey", "q", "rq", "dramatiq"]
STARTS = [
    *ON_REDIS,
    *("tasks-redis", "tasks-redis async", "tasks-redis quick worker"),
    *("django-huey", "huey scheduled", "huey pipeline", "huey django.tasks"),
    *("q cached", "q group", "q chain", "q iter"),
    *("rq scheduled", "rq many", "rq unique", "rq unless queued", "rq in block"),
    *("rq dependent", "rq depended on", "rq unless exists", "rq get_status", "rq save_meta", "rq refresh"),
    *("rq other deleted", "rq serialized"),
    *("dramatiq delayed", "dramatiq group", "rabbitmq", "rabbitmq delayed"),
]
WAITS = [
    *("huey get", "huey by id", "huey poll", "huey asyncio", "huey as_completed", "huey pipeline's end", "huey chord"),
    *("huey django.tasks refresh", "tasks-redis refresh"),
    *("q result", "q result by name", "q fetch", "q result_group", "q fetch_group", "q count_group"),
    *("q cached result", "q cached fetch", "q cached result_group", "q cached fetch_group", "q cached count_group"),
    *("q result of iter", "q result of chain"),
    *("rq latest_result", "rq return_value", "rq results", "rq status", "rq fetch", "rq own id"),
    "rq dependent's result",
    *("dramatiq get_result", "dramatiq poll", "dramatiq pipeline", "dramatiq group's results"),
    *("dramatiq group completed", "rabbitmq get_result"),
]


@pytest.fixture(scope="module")
def shop(django_db_setup, django_db_blocker):
    if connection.vendor != "postgresql":
        pytest.skip("The project gets a database of its own, with PostgreSQL's commands.")
    name = f"test_queues_{uuid4().hex}"
    database = {each: connection.settings_dict[each] for each in ("ENGINE", "HOST", "PORT", "USER", "PASSWORD")}
    with django_db_blocker.unblock(), connection.cursor() as cursor:
        cursor.execute(f"CREATE DATABASE {name}")
    with TemporaryDirectory() as folder, Shop(database | {"NAME": name}, Path(folder)) as shop:
        shop.open()
        yield shop
    with django_db_blocker.unblock(), connection.cursor() as cursor:
        cursor.execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.fixture
def order():
    return uuid4().hex


@pytest.mark.parametrize("way", STARTS)
def test_after_a_rollback_and_a_retry_the_task_runs_once_and_sees_its_row(shop, way, order):
    assert shop.post(way, order, status=500)["status"] == 500
    assert [shop.post(way, order)["replayed"] for _ in range(2)] == [False, True]
    eventually(lambda: shop.redis.exists(f"runs:{order}"), "the task has run")
    assert shop.find_runs(way, order) == ["row"]
    assert shop.call("list_rows") == []


def test_a_job_of_django_rq_waits_for_the_commit_even_before_any_write(shop, order):
    assert [shop.post("rq", order, writes=False, status=status)["status"] for status in (500, 201)] == [500, 201]
    assert shop.find_runs("rq", order) == ["no row"]


@pytest.mark.parametrize("mode", ["leased", "phased"])
@pytest.mark.parametrize("way", [*ON_REDIS, "tasks-redis"])
def test_a_task_waits_for_the_commit_in_the_other_modes_with_a_transaction(shop, way, mode, order):
    failed = uuid4().hex
    assert shop.post(way, failed, mode=mode, fails=True)["status"] == 500
    assert shop.post(way, order, mode=mode)["result"] is not None
    assert shop.find_runs(way, order) == ["row"]
    assert not shop.redis.exists(f"runs:{failed}")


@pytest.mark.parametrize("in_hook", [False, True], ids=["in the view", "in a hook"])
@pytest.mark.parametrize("way", [*ON_REDIS, "tasks-redis"])
def test_a_sweep_sends_the_task_after_an_outage_at_the_commit(shop, way, in_hook, order):
    try:
        assert shop.post(way, order, in_hook=in_hook, outage=True)["status"] == 201
        assert shop.call("sweep") == {"tasks_kept": 1}
    finally:
        shop.call("end_outage")
    assert shop.call("sweep") == {"tasks_sent": 1}
    assert shop.find_runs(way, order) == ["row"]
    assert shop.call("list_rows") == []


@pytest.mark.parametrize("way", WAITS)
def test_a_view_that_waits_for_its_task_gets_the_result(shop, way, order):
    assert shop.post(way, order)["result"] == order
    assert shop.call("list_rows") == []


@pytest.mark.parametrize("mode", ["atomic", "at_most_once"])
@pytest.mark.parametrize("way", [*ON_REDIS, "tasks-redis"])
def test_a_refusal_is_recorded_after_a_task_that_has_gone_out_at_once(shop, way, mode, order):
    first, retry = (shop.post(way, order, mode=mode, writes=False, status=400) for _ in range(2))
    assert first["result"] is not None
    assert retry["replayed"]
    assert shop.find_runs(way, order) == ["no row"]


@pytest.mark.parametrize("way", ["huey immediate", "q sync", "rq sync"])
def test_a_task_that_needs_no_worker_runs_at_the_call(shop, way, order):
    assert shop.post(way, order)["result"] == order


@pytest.mark.parametrize(("way", "at_the_call"), [("q in default", 1), ("q in other", 0)])
def test_a_queue_in_a_database_is_deferred_unless_it_commits_with_the_record(shop, way, at_the_call, order):
    assert shop.post(way, order)["result"] == at_the_call
    assert shop.call("count_in_database", order) == 1


def test_django_rq_returns_no_job_in_a_block_of_the_project_as_without_a_key(shop, order):
    assert shop.post("rq in block", order)["result"] is None


def test_the_hash_of_a_job_that_is_rolled_back_expires(shop, order):
    job_id, _ = shop.post("rq changed", order, status=500)["result"]
    assert shop.redis.ttl(f"rq:job:{job_id}") > 0


@pytest.mark.parametrize("way", ["rq changed", "rq changed with own id"])
def test_a_view_can_read_and_change_its_job_without_sending_it(shop, way, order):
    job_id, status = shop.post(way, order)["result"]
    assert status == "queued"
    assert shop.find_runs("rq", order) == ["row"]
    assert pickle.loads(shop.redis.execute_command("HGET", f"rq:job:{job_id}", "meta", NEVER_DECODE=True)) == {
        "step": 2
    }


def test_a_job_that_its_view_has_cancelled_or_deleted_stays_so(shop, order):
    shop.post("rq withdrawn", order)
    assert shop.find_runs("rq", order) == []
    assert shop.redis.zcard("rq:scheduled:default") == 0


def test_a_job_for_a_queue_that_a_sweeper_would_not_find_goes_out_at_once(shop, order):
    job_id = shop.post("rq elsewhere", order, status=500)["result"]
    assert shop.redis.lrange("rq:queue:elsewhere", 0, -1) == [job_id]


def test_a_middleware_of_dramatiq_runs_in_the_context_of_the_view(shop, order):
    message_id = shop.post("dramatiq for tenant", order)["result"]
    assert eventually(lambda: shop.redis.get(f"tenant:{message_id}"), "the task has run") == order


@pytest.mark.parametrize("why", ["full", "read-only"])
@pytest.mark.parametrize("way", [*ON_REDIS, "tasks-redis"])
def test_a_sweep_sends_the_task_that_redis_has_refused(shop, way, why, order):
    shop.find_runs(way, order)  # This starts the worker.
    with shop.refusing(why):
        assert shop.post(way, order)["status"] == 201
        assert shop.call("sweep") == {"tasks_kept": 1}
    assert shop.call("sweep") == {"tasks_sent": 1}
    assert (shop.find_runs(way, order), shop.call("list_rows")) == (["row"], [])


@pytest.mark.parametrize("way", ["tasks-redis with failing receiver", "tasks-redis with failing command"])
def test_an_error_of_redis_after_the_task_is_queued_does_not_send_it_again(shop, way, order):
    try:
        assert shop.post(way, order)["status"] == 201
        shop.call("mend_tasks_redis")
        assert (shop.call("sweep"), shop.find_runs("tasks-redis", order)) == ({}, ["row"])
    finally:
        shop.call("forget_rows")


@pytest.mark.parametrize(
    ("way", "steps"),
    [*((f"{each} steps", [*"012345"]) for each in ON_REDIS), ("rq charged and shipped", ["charge", "shipment"])],
)
def test_after_an_outage_the_tasks_of_a_request_run_in_the_order_of_their_calls(shop, way, steps, order):
    try:
        shop.post(way, order, outage=True)
        shop.call("sweep", 3)
    finally:
        shop.call("end_outage")
    assert shop.call("sweep", 3) == {"tasks_sent": len(steps)}
    eventually(lambda: shop.redis.llen(f"steps:{order}") == len(steps), "all have run")
    assert shop.redis.lrange(f"steps:{order}", 0, -1) == steps


@pytest.mark.parametrize("worker", ["q", "rq", "dramatiq"])
def test_an_override_of_enqueue_runs_once_and_sees_the_tenant_of_the_view(shop, worker, order):
    shop.redis.delete("overrides")
    shop.post(f"{worker} subclass", order)
    assert shop.redis.lrange("overrides", 0, -1) == [order]
    assert shop.find_runs(worker, order) == ["row"]


def test_a_delayed_message_of_dramatiq_has_its_eta(shop, order):
    assert 10 < shop.post("dramatiq eta", order, status=500)["result"] / 1000 - time.time() <= 20


def test_the_stub_of_dramatiq_gets_its_message_after_the_commit(shop, order):
    assert (shop.post("dramatiq stubbed", order)["result"], shop.redis.get(f"stubbed:{order}")) == (0, "1")


def leave_unsent(shop, way, order, **options):
    try:
        shop.post(way, order, outage=True, **options)
    finally:
        shop.call("end_outage")


@pytest.mark.parametrize("way", ["huey", "q", "rq bare", "rq bare with own id", "dramatiq", "tasks-redis"])
def test_a_message_that_the_latest_release_has_stored_is_sent(shop, way, order):
    leave_unsent(shop, way, order, released=True)
    assert shop.call("sweep") == {"tasks_sent": 1}
    assert shop.find_runs(way, order) == ["row"]


@pytest.mark.parametrize("way", [*ON_REDIS, "django-huey", "rq refresh", "tasks-redis"])
def test_a_sweeper_of_the_latest_release_sends_a_new_message(shop, way, order):
    leave_unsent(shop, way, order)
    assert shop.call("sweep", released=True) == {"tasks_sent": 1}
    shop.call("sweep")
    assert (shop.find_runs(way, order), shop.call("list_rows")) == (["row"], [])


@pytest.mark.parametrize("released", [False, True])
def test_each_sweeper_sends_a_task_of_django_that_is_stored_as_json(shop, order, released):
    leave_unsent(shop, "tasks-redis with huge integer", order)
    assert shop.call("sweep", released=released) == {"tasks_sent": 1}
    assert (shop.find_runs("tasks-redis", order), shop.call("list_rows")) == (["row"], [])


@pytest.mark.parametrize(
    ("killed", "failpoint", "runs", "rows"),
    [
        ("request", "before_seal", ["row"], []),
        ("request", "before_hooks", ["row"], []),
        ("request", "before_sent", [], ["celery-taken"]),
        ("request", "after_sent", ["row"], ["celery-taken"]),
        ("request", "after_commit", ["row"], []),
        ("sweeper", "before_sent", [], ["celery-taken"]),
        ("sweeper", "after_sent", ["row"], ["celery-taken"]),
    ],
)
def test_after_a_kill_a_task_of_django_runs_once_or_waits_for_a_person(shop, order, killed, failpoint, runs, rows):
    try:
        if killed == "request":
            shop.kill_in(failpoint, "post", "tasks-redis", order)
        else:
            leave_unsent(shop, "tasks-redis", order)
            shop.kill_in(failpoint, "sweep")
        assert shop.post("tasks-redis", order)["status"] == 201
        for _ in range(2):
            shop.call("sweep")
        assert (shop.find_runs("tasks-redis", order), shop.call("list_rows")) == (runs, rows)
    finally:
        shop.call("forget_rows")


@pytest.mark.parametrize("way", ["rq status", "rq own id"])
def test_a_view_can_poll_its_job_if_threads_inherit_the_context(shop, way, order):
    answer = shop.post_with_inheriting_threads(way, order)
    assert answer == {"result": {"status": 201, "replayed": False, "result": order}}


@pytest.mark.parametrize(
    ("way", "fact"),
    [
        ("rq unique without id", "job_id"),
        ("rq scheduled unique without id", "job_id"),
        ("rq unique dependent", "dependencies"),
        ("rq many with one id", "more than once"),
        ("rq many with a bad ttl", "ttl"),
    ],
)
def test_options_that_rq_refuses_raise_its_error_at_the_call(shop, way, fact, order):
    assert fact in shop.post(way, order)["result"]
    assert (shop.find_runs("rq", order), shop.call("list_rows")) == ([], [])
