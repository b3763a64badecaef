import signal
import sys
from types import SimpleNamespace
from unittest.mock import Mock
from uuid import uuid4

import pytest
from billiard import common
from celery import Celery
from celery.worker.control import revoke
from celery.worker.request import Request
from kombu import Exchange, Queue, binding
from kombu.transport.native_delayed_delivery import calculate_routing_key
from kombu.utils import json

from django_idempotency.internals.celery import (
    HookedTask,
    RecordingProducer,
    describe_broker,
    describe_entity,
    is_revoked,
    is_shutdown,
    read_eta,
    restore_entity,
    retry_uncounted,
    shorten_delay,
)

pytestmark = pytest.mark.wide


def bound_task(**configuration):
    app = Celery(set_as_current=False, fixups=[], changes={"broker_url": "memory://"} | configuration)
    return app.register_task(type("Bill", (HookedTask,), {"name": "bill", "max_retries": 3, "run": lambda self: None}))


def test_an_uncounted_retry_passes_max_retries_and_keeps_the_arguments_hidden():
    task = bound_task()
    task.push_request(id="1", retries=3, called_directly=False, is_eager=True, argsrepr="hidden")
    options = retry_uncounted(task, task.retry, throw=False).sig.options
    assert (options["retries"], options["argsrepr"], task.request.retries) == (3, "hidden", 3)


def test_an_annotation_around_run_is_refused():
    with pytest.raises(TypeError, match="would remove @once"):
        bound_task(task_annotations={"bill": {"@run": lambda run: run}})


def test_the_exit_of_a_pool_after_a_signal_is_told_from_that_of_a_task(monkeypatch):
    monkeypatch.setattr(common, "_should_have_exited", [False])
    monkeypatch.setattr(common, "maybe_setsignal", lambda *_: None)
    with pytest.raises(SystemExit) as raised:
        common._shutdown_cleanup(signal.SIGTERM, sys._getframe())
    assert is_shutdown(raised.value)
    assert not is_shutdown(SystemExit(1))


@pytest.mark.parametrize("ignored", [False, True])
def test_recording_a_message_does_not_subscribe_to_its_result(ignored, monkeypatch):
    task = bound_task(task_ignore_result=ignored)
    monkeypatch.setattr(task.app.backend, "on_task_call", lambda *_: pytest.fail("It has subscribed."))
    recorder = RecordingProducer(task, describe_broker(task.app))
    recorder.record(task.apply_async, (), {}, {})
    assert recorder.published[0]["headers"]["ignore_result"] is ignored
    assert not recorder.connection.connected


def test_a_worker_knows_the_ids_that_it_was_told_to_revoke():
    task_id = str(uuid4())
    assert not is_revoked(task_id)
    revoke(Mock(app=bound_task().app), task_id, terminate=True)
    assert is_revoked(task_id)


@pytest.mark.parametrize("enable_utc", [False, True])
@pytest.mark.parametrize("eta", ["2030-01-01T12:00:00", "2030-01-01T12:00:00+02:00"])
def test_an_eta_is_read_as_a_worker_reads_it(eta, enable_utc):
    task = bound_task(timezone="Asia/Tokyo", enable_utc=enable_utc)
    headers = {"id": "1", "task": task.name, "eta": eta}
    message = SimpleNamespace(headers=headers, body=((), {}, {}), delivery_info={}, properties={})
    assert read_eta(eta) == Request(message, app=task.app, task=task, decoded=True).eta


def test_a_queue_is_restored_with_its_arguments_and_bindings():
    exchange = Exchange("shop", "topic", durable=False)
    for queue in (Queue("a", exchange, "a.#", max_priority=5), Queue("b", [binding(exchange, "b.#")], no_declare=True)):
        restored = restore_entity(json.loads(json.dumps(describe_entity(queue))))
        assert restored.as_dict(recurse=True) == queue.as_dict(recurse=True)


@pytest.mark.parametrize(("late", "left"), [(0.1, 60), (45, 15), (600, 1)])
def test_the_delay_for_a_quorum_queue_is_shortened_by_the_time_that_has_passed(late, left):
    queue = Queue("celery", Exchange("shop", "topic"), "shop.mail", queue_arguments={"x-queue-type": "quorum"})
    task = bound_task(broker_url="amqp://127.0.0.1", task_queues=[queue])
    recorder = RecordingProducer(task, describe_broker(task.app))
    recorder.record(task.apply_async, (), {}, {"countdown": 60})
    [sent] = recorder.published
    assert shorten_delay(sent["exchange"].name, sent["routing_key"], late) == calculate_routing_key(left, "shop.mail")
