"""Deferred tasks with a real worker and real brokers, from a web worker that is killed or cut off."""

import os
import signal
import subprocess
import sys
from collections import Counter
from functools import partial
from uuid import uuid4

import pytest
from celery import Celery
from celery_singleton import Singleton
from django.http import HttpResponse
from kombu import Connection, Queue

from django_idempotency.http import idempotent_view
from django_idempotency.models import StagedTask
from django_idempotency.outbox import dispatching
from django_idempotency.outbox.given_up_tasks import hand_to_sweeper
from django_idempotency.outbox.threads import is_hanging
from example_project.payments.models import Transfer
from tests.support.payments import invoices
from tests.support.payments.card_payments import let_time_pass
from tests.support.processes.broker_proxy import BrokerProxy
from tests.support.processes.servers import url_of_tests
from tests.support.timing.waiting import eventually

MODULE = "tests.support.payments.deferred_invoices"
LOCKING = "tests.support.payments.locking_invoices"
WORKER = ("worker", f"--include={MODULE}")


@pytest.fixture
def web_worker(broker):
    def begin(function, order, kill_at=None, module=MODULE, **more):
        environment = {
            "DJANGO_SETTINGS_MODULE": "tests.support.sites.celery_settings",
            "DATABASE_URL": url_of_tests(),
            "IDEMPOTENCY_FAILPOINTS_ENABLED": "true",
            "IDEMPOTENCY_FAILPOINTS": f"{kill_at}:kill" if kill_at else "",
        }
        code = f"import django; django.setup(); import {module} as shop; shop.{function}({order})"
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        return subprocess.Popen(
            [sys.executable, "-c", code], env=os.environ | broker.environment | environment | more, **pipes
        )

    return begin


def run(process):
    with process:
        return process.wait()


def sweep_and_drain(broker, worker):
    """The worker has one process, so it has run all that the sweep has sent when it runs a later task."""
    for task, arguments in ("django_idempotency.tasks.sweep", ()), ("tests.add", (1,)):
        let_time_pass()
        broker.send(task, *arguments, task_id=(task_id := f"{task}-{os.urandom(4).hex()}"))
        eventually(lambda: f"{task_id}] succeeded" in worker.log(), f"{task} ends", within=90)


def test_a_kill_at_any_point_runs_no_task_twice_and_loses_none_unlisted(start, broker, web_worker):
    worker = start(*WORKER, "--concurrency=1", LOG_LEVEL="INFO")
    points = ["before_seal", "after_seal", "before_hooks", "before_sent", "after_sent", "after_commit"]
    for order, point in enumerate(points):
        assert run(web_worker("order_plain", order, kill_at=point)) == -signal.SIGKILL
        assert run(web_worker("order_plain", order)) == 0  # the retry of the client
    for order, point in enumerate(["before_sent", "after_sent"], len(points)):
        assert run(web_worker("order_once", order, kill_at=point)) == -signal.SIGKILL

    sweep_and_drain(broker, worker)
    assert [invoices.written(order) for order in range(8)] == [1, 1, 1, 0, 1, 1, 1, 1]
    assert not Transfer.objects.filter(memo__startswith="too early").exists()
    assert [row.last_error[:21] for row in StagedTask.objects.all()] == ["It may have been sent"] * 2


def test_a_broker_that_is_down_gets_the_task_later_and_one_that_breaks_off_leaves_it_listed(start, broker, web_worker):
    worker = start(*WORKER, "--concurrency=1", LOG_LEVEL="INFO")
    with BrokerProxy(broker.url) as proxy:
        proxy.fault = "down"
        assert run(web_worker("order_plain", 0, CELERY_BROKER_URL=proxy.url)) == 0  # cut off with the message
        assert run(web_worker("order_plain", 1, CELERY_BROKER_URL=proxy.url)) == 0  # cut off before it
    sweep_and_drain(broker, worker)
    assert [invoices.written(order) for order in range(2)] == [0, 1]
    assert StagedTask.objects.get().last_error.startswith("It may have been sent")


def test_an_idle_connection_that_the_broker_has_closed_leaves_nothing_in_doubt(start, broker, web_worker):
    start(*WORKER)
    with (
        BrokerProxy(broker.url) as proxy,
        web_worker("order_after_idle_connection_was_closed", 0, CELERY_BROKER_URL=proxy.url) as web,
    ):
        while web.stdout.readline() not in ("sent\n", ""):
            pass
        proxy.close_connections()
        web.communicate("\n")
    assert (web.returncode, StagedTask.objects.count()) == (0, 0)
    eventually(lambda: [invoices.written(0), invoices.written(1)] == [1, 1], "both tasks have run", within=90)


def test_a_view_gets_the_results_that_it_waits_for(start, broker, web_worker):
    backend = {"CELERY_RESULT_BACKEND": broker.url if broker.options else "rpc://"}
    start(*WORKER, **backend)
    assert run(web_worker("wait_for_results", 0, **backend)) == 0
    assert invoices.written(0) == 1


@pytest.mark.parametrize("broker", ["redis"], indirect=True)
def test_a_task_of_celery_singleton_or_celery_once_runs_once_after_a_rollback_and_a_retry(start, broker, web_worker):
    assert run(web_worker("fail_and_retry", 0, module=LOCKING)) == 0
    sweep_and_drain(broker, start_locking_worker(start))
    assert ([invoices.written(order) for order in range(2)], StagedTask.objects.count()) == ([1, 1], 0)


@pytest.mark.parametrize("broker", ["redis"], indirect=True)
def test_celery_singleton_and_celery_once_drop_a_duplicate_after_the_commit_and_in_a_sweep(start, broker, web_worker):
    assert run(web_worker("call_twice", 0, module=LOCKING)) == 0
    assert run(web_worker("call_twice", 2, kill_at="before_hooks", module=LOCKING)) == -signal.SIGKILL
    assert StagedTask.objects.count() == 4
    sweep_and_drain(broker, start_locking_worker(start))
    assert ([invoices.written(order) for order in range(4)], StagedTask.objects.count()) == ([1] * 4, 0)


@pytest.mark.parametrize("broker", ["redis"], indirect=True)
def test_a_call_that_a_person_sends_again_passes_the_lock_of_its_first_attempt(start, broker, web_worker):
    assert run(web_worker("call_once", 0, kill_at="before_hooks", module=LOCKING)) == -signal.SIGKILL
    assert run(web_worker("take_locks_and_give_up", 0, module=LOCKING)) == 0
    for row in StagedTask.objects.all():
        assert hand_to_sweeper("default", row.pk, row.failures)
    sweep_and_drain(broker, start_locking_worker(start))
    assert ([invoices.written(order) for order in range(2)], StagedTask.objects.count()) == ([1, 1], 0)


@pytest.mark.parametrize("broker", ["redis"], indirect=True)
def test_a_duplicate_is_dropped_for_good_although_the_backend_cannot_note_that(start, broker, web_worker):
    assert run(web_worker("call_twice_with_rpc", 0, module=LOCKING)) == 0
    assert StagedTask.objects.count() == 0  # A later attempt would find the lock gone.
    sweep_and_drain(broker, start_locking_worker(start))
    assert invoices.written(0) == 1


@pytest.mark.parametrize("broker", ["redis"], indirect=True)
def test_a_call_that_takes_a_lock_keeps_options_that_json_cannot_store(start, broker, web_worker):
    assert run(web_worker("fail_and_retry_with_options", 0, module=LOCKING)) == 0
    sweep_and_drain(broker, start_locking_worker(start))
    assert [invoices.written(order) for order in range(3)] == [1, 1, 1]


def start_locking_worker(start):
    """Celery refuses pickle under root."""
    return start("worker", f"--include={LOCKING}", "--concurrency=1", LOG_LEVEL="INFO", C_FORCE_ROOT="yes")


def take_orders(broker, queue):
    """Return the first argument of each message in a queue, and delete that queue."""
    with Connection(broker.url, transport_options=broker.options) as connection:
        bound = Queue(queue)(connection.default_channel)
        bound.declare()
        orders = [each.payload[0][0] for each in iter(partial(bound.get, no_ack=True), None)]
        bound.delete()
        connection.default_channel.exchange_delete(queue)
    return orders


def test_after_a_silence_of_the_broker_each_request_sends_its_task_again(transactional_db, broker, rf, monkeypatch):
    @idempotent_view(scope=lambda request: "ann", endpoint="shop.order")
    def view(request, order):
        invoices.post(f"order {order}", 1)
        app.send_task("tests.plain", [order])
        return HttpResponse(status=201)

    def post(order):
        assert view(rf.post("/", headers={"Idempotency-Key": f"order-{order}"}), order).status_code == 201

    with BrokerProxy(broker.url) as proxy, Celery(broker=proxy.url, set_as_current=False, fixups=[]) as app:
        app.conf.update(broker_transport_options=broker.options, task_default_queue=broker.queue)
        monkeypatch.setattr(dispatching, "_PATIENCE_SECONDS", 1)
        proxy.fault, proxy.has_seen_task = "pauses", True
        post("waits")
        post("does-not-try")
        assert sorted(StagedTask.objects.values_list("last_error", flat=True)) == ["", "BrokerUnreachable"]

        proxy.fault = None
        eventually(lambda: not is_hanging(app), "the first attempt ends")
        monkeypatch.setattr(dispatching, "_PATIENCE_SECONDS", 60)  # for a busy machine
        for order in range(20):
            post(order)
    assert take_orders(broker, broker.queue) == [*range(20)]


def test_a_worker_that_ends_after_each_task_first_sends_all_300_messages_of_that_task(start, broker):
    worker = start(*WORKER, "--concurrency=1", "--max-tasks-per-child=1", LOG_LEVEL="INFO")
    queue = f"{broker.queue}-mail"
    broker.send("tests.mail_all", queue, 300)
    broker.send("tests.add", 1, task_id="next")
    eventually(lambda: "next] succeeded" in worker.log(), "the next process has run a task", within=90)
    assert (take_orders(broker, queue), StagedTask.objects.count()) == ([*range(300)], 0)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize("broker", ["redis"], indirect=True)
def test_40_messages_of_a_megabyte_take_at_most_three_times_the_memory_of_a_request_without_a_key(
    committed_on_server, broker, web_worker
):
    def measure(function):
        with web_worker(function, 40) as web:
            peak = int(web.communicate()[0].split()[-1])
        broker.purge()
        return peak

    without_key, with_key = measure("measure_without_key"), measure("measure_with_key")
    print(f"{with_key} kB with a key, {without_key} kB without")
    assert with_key <= 3 * without_key
    assert not StagedTask.objects.exists()


def test_recycled_workers_a_pause_and_kills_run_no_task_twice_and_lose_none_unlisted(start, broker, web_worker):
    def request(order, kill_at=""):
        print(order, kill_at, file=web.stdin, flush=True)
        return next(int(line.split()[1]) for line in web.stdout if line.startswith("ended"))

    def select_memos(beginning):
        return Transfer.objects.filter(memo__startswith=beginning).values_list("memo", flat=True)

    if broker.options:  # Otherwise, Redis itself would repeat the messages that a worker has fetched in advance.
        broker.options["visibility_timeout"] = 3600
    points = ["before_hooks", "before_sent", "after_sent"]
    with BrokerProxy(broker.url) as proxy:
        through_proxy = broker.environment | {"CELERY_BROKER_URL": proxy.url}
        with web_worker("serve_entries", 1, **through_proxy) as web:
            worker = start(*WORKER, "--concurrency=1", "--max-tasks-per-child=1", LOG_LEVEL="INFO", **through_proxy)
            for point in [None, *points]:
                broker.send("tests.order_entries", f"task_{point}", point)
            for point in ["before_seal", *points]:
                assert request(f"view_{point}", point) == -signal.SIGKILL
                assert request(f"view_{point}") == 0  # the retry of the client

            eventually(lambda: select_memos("order task").exists(), "the worker is busy", within=90)
            earlier = [*StagedTask.objects.values_list("pk", flat=True)]
            proxy.has_seen_task, proxy.fault = False, "pauses"
            assert [request("paused_first"), request("paused_second")] == [0, 0]
            assert StagedTask.objects.exclude(pk__in=earlier).count() >= 6, "the pause has kept their messages back"
            proxy.fault = None
            assert request("well") == 0
        # Not the tasks' commits: time must pass after the last task has marked its message as taken.
        kills = "raised error: WorkerLostError"
        eventually(lambda: worker.log().count(kills) == len(points), "each task has ended", within=90)
        sweep_and_drain(broker, worker)

    orders = [memo.split()[1] for memo in select_memos("order")]
    expected = {f"entry-{order}-{line}" for order in orders for line in range(3)}
    runs = Counter(select_memos("entry"))
    reasons = [row.last_error for row in StagedTask.objects.all()]
    listed = {entry for entry in expected if f"It may have been sent, with the task id {entry}." in reasons}
    assert (len(orders), len(expected)) == (12, 36)
    assert set(runs.values()) == {1}
    assert runs.keys() | listed == expected
    assert len(listed) == len(reasons), "nothing else is left in the outbox"
    in_doubt = {f"entry-{sender}_{point}-1" for sender in ("view", "task") for point in ("before_sent", "after_sent")}
    assert in_doubt <= listed
    assert len({entry.rpartition("-")[0] for entry in listed}) == len(listed), "at most one for each sender"


def do_nothing():
    pass


@pytest.mark.parametrize(("task_id", "states"), [(None, ["PENDING", "REVOKED"]), ("own", ["PENDING", "PENDING"])])
def test_a_duplicate_of_celery_singleton_is_revoked_unless_it_has_the_id_of_the_queued_task(
    transactional_db, broker, rf, task_id, states
):
    if not broker.url.startswith("redis"):
        pytest.skip("The lock needs Redis.")
    name = str(uuid4())

    @idempotent_view(scope=lambda request: "ann", endpoint="shop.order")
    def view(request):
        invoices.post("order", 1)
        results.extend(task.apply_async(task_id=task_id) for _ in range(2))
        return HttpResponse(status=201)

    results = []
    with Celery(name, broker=f"memory://{name}/", backend="cache+memory://", set_as_current=False, fixups=[]) as shop:
        shop.conf.singleton_backend_url = broker.url
        task = shop.task(do_nothing, name=name, base=Singleton, lock_expiry=30, shared=False)
        view(rf.post("/", headers={"Idempotency-Key": name}))
        assert [each.state for each in results] == states
