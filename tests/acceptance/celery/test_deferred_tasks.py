"""Held tasks with a real worker and real brokers, from a web worker that is killed or cut off."""

import os
import signal
import subprocess
import sys

import pytest

from django_idempotency.models import StagedTask
from example_project.payments.models import Transfer
from tests.support.payments import invoices
from tests.support.payments.card_payments import let_time_pass
from tests.support.processes.broker_proxy import BrokerProxy
from tests.support.processes.servers import url_of_tests
from tests.support.timing.waiting import eventually

MODULE = "tests.support.payments.held_invoices"
WORKER = ("worker", f"--include={MODULE}")


@pytest.fixture
def web_worker(broker):
    def begin(function, order, kill_at=None, **more):
        environment = {
            "DJANGO_SETTINGS_MODULE": "tests.support.sites.celery_settings",
            "DATABASE_URL": url_of_tests(),
            "IDEMPOTENCY_FAILPOINTS_ENABLED": "true",
            "IDEMPOTENCY_FAILPOINTS": f"{kill_at}:kill" if kill_at else "",
        }
        code = f"import django; django.setup(); import {MODULE} as shop; shop.{function}({order})"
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
