"""What real brokers get from the outbox, beside what they get from ``delay_on_commit``."""

import sys
import time
from datetime import datetime, timedelta
from decimal import Decimal
from functools import partial
from types import SimpleNamespace
from uuid import uuid4

import pytest
from celery import Celery, current_app, signals
from celery.contrib.django.task import DjangoTask
from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import reverse
from django.utils import timezone
from kombu import Exchange, Queue
from kombu.common import Broadcast

from django_idempotency.models import StagedTask
from django_idempotency.outbox import dispatching, sending_staged, stage
from django_idempotency.outbox.queues import celery_messages
from tests.support.processes.broker_proxy import BrokerProxy

pytestmark = pytest.mark.django_db(transaction=True)


def receipt(value): ...


class OnCommitTask(DjangoTask):
    def apply_async(self, *args, **options):
        transaction.on_commit(partial(super().apply_async, *args, **options, headers={"tenant": "acme"}))


class TenantTask(DjangoTask):
    tenant = None

    def apply_async(self, *args, **options):
        return super().apply_async(*args, **options, headers={"tenant": self.tenant})


@pytest.fixture
def make_task(broker, monkeypatch):
    # A busy machine may need more than a second to connect.
    monkeypatch.setattr(dispatching, "_PATIENCE_SECONDS", 30)
    with Celery(broker=broker.url, set_as_current=False, fixups=[]) as app:
        options = broker.options | {"confirm_publish": True}
        app.conf.update(broker_transport_options=options, task_default_queue=broker.queue)

        def make(base=DjangoTask, **configuration):
            app.conf.update(configuration)
            task = app.task(receipt, base=base, shared=False, lazy=False)
            monkeypatch.setattr(sys.modules[__name__], "receipt", task)
            return task

        yield make


@pytest.fixture(params=["at once", "by sweep"])
def send(request):
    return stage if request.param == "at once" else leave


def leave(*call):
    with transaction.atomic():
        staged_id = stage(*call)
        connection.run_on_commit.clear()
    return staged_id


def sweep():
    StagedTask.objects.update(due_at=timezone.now() - timedelta(hours=1))
    return sending_staged.send_due("default")


def receive(task):
    with task.app.connection() as broker:
        queue = Queue(task.app.conf.task_default_queue)(broker.default_channel)
        return list(iter(partial(queue.get, no_ack=True), None))


def content_of(message):
    """Return everything but the ids, which differ for any two messages."""
    ids = dict.fromkeys(["id", "root_id", "correlation_id", "delivery_tag", "application_headers"])
    return message.body, message.content_type, message.content_encoding, message.headers | ids, message.properties | ids


@pytest.mark.parametrize(
    ("configuration", "value"),
    [
        ({}, ["Grüße", Decimal("0.30"), b"\xff"]),
        ({"task_serializer": "pickle", "task_compression": "gzip"}, {1: ({2}, 3)}),
        ({"task_queue_max_priority": 9, "task_default_priority": 3, "task_default_exchange_type": "topic"}, 1),
        ({"base": OnCommitTask, "task_ignore_result": True}, 1),
    ],
    ids=["json", "pickle", "routing", "base class"],
)
def test_a_staged_message_equals_that_of_delay_on_commit(make_task, send, configuration, value):
    task = make_task(**configuration)
    with transaction.atomic():
        staged_id = send(task, value)
    sweep()
    task.delay_on_commit(value)
    staged, delayed = receive(task)
    assert content_of(staged) == content_of(delayed)
    assert staged.headers["id"] == staged_id


@pytest.mark.filterwarnings("ignore:.asyncio.iscoroutinefunction:DeprecationWarning")  # in django-guid
def test_a_staged_task_has_the_trace_and_the_id_of_its_request(make_task, send, settings, rf, request, monkeypatch):
    instrumentation = pytest.importorskip("opentelemetry.instrumentation.celery")
    from django_guid import clear_guid
    from django_guid.integrations.celery import CeleryIntegration, signals as guid_signals
    from opentelemetry.sdk.trace import TracerProvider

    settings.DJANGO_GUID = {"INTEGRATIONS": [CeleryIntegration()]}
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "django_guid"]
    from django_guid.middleware import guid_middleware

    # The import connects the receivers once and for all, but other tests must not have them.
    signals.task_prerun.disconnect(guid_signals.worker_prerun)
    signals.task_postrun.disconnect(guid_signals.clean_up)
    signals.before_task_publish.connect(guid_signals.publish_task_from_worker_or_request)
    request.addfinalizer(
        lambda: signals.before_task_publish.disconnect(guid_signals.publish_task_from_worker_or_request)
    )
    task, provider, request_id = make_task(), TracerProvider(), uuid4().hex
    monkeypatch.setitem(current_app.tasks, task.name, task)  # The instrumentation looks for it there.
    instrumentation.CeleryInstrumentor().instrument(tracer_provider=provider)
    request.addfinalizer(instrumentation.CeleryInstrumentor().uninstrument)

    @guid_middleware
    def view(_):
        task.delay_on_commit(1)
        send(task, 1)
        return HttpResponse()

    with provider.get_tracer(__name__).start_as_current_span("request") as span:
        view(rf.post("/", headers={"Correlation-ID": request_id}))
    clear_guid()
    with provider.get_tracer(__name__).start_as_current_span("sweep"):
        sweep()
    arrived = [(each.headers["Correlation-ID"], each.headers["traceparent"].split("-")[1]) for each in receive(task)]
    assert arrived == [(request_id, f"{span.get_span_context().trace_id:032x}")] * 2


def test_countdown_and_expiry_count_from_the_request(make_task, send, monkeypatch):
    task, began = make_task(), time.time()
    clock = SimpleNamespace(time=lambda: began)
    monkeypatch.setattr(celery_messages, "time", clock)
    monkeypatch.setattr(task.app, "now", lambda: datetime.fromtimestamp(clock.time(), task.app.timezone))
    task.apply_async_on_commit([1], countdown=60, expires=120)
    send(task.s(1).set(countdown=60, expires=120))
    clock.time = lambda: began + 50
    sweep()
    delayed, staged = receive(task)
    assert (staged.headers["eta"], staged.headers["expires"]) == (delayed.headers["eta"], delayed.headers["expires"])
    assert staged.properties["expiration"] == ("120000" if send is stage else "70000")


def test_a_base_class_with_build_before_commit_attaches_the_context_of_the_request(make_task, send):
    task = make_task(TenantTask)
    task.build_before_commit, task.tenant = True, "acme"
    send(task, 1)
    task.tenant = None
    sweep()
    assert [each.headers["tenant"] for each in receive(task)] == ["acme"]


def test_200_tasks_go_out_without_a_sweep(make_task):
    task = make_task()
    with transaction.atomic():
        ids = [stage(task, number) for number in range(200)]
    assert sorted(each.headers["id"] for each in receive(task)) == sorted(ids)
    assert not StagedTask.objects.exists()


def test_a_task_without_a_binding_is_kept_and_shown_until_it_has_one(make_task, send, broker, admin_client):
    task = make_task()
    send(task.s("unbound").set(exchange=broker.queue, routing_key="mail"))
    send(task, "bound")
    sweep()
    assert [each.payload[0] for each in receive(task)] == [["bound"]]
    assert "Unroutable" in admin_client.get(reverse("admin:django_idempotency_idempotencykey_outbox")).text
    with task.app.connection() as other:
        Queue(broker.queue, Exchange(broker.queue), "mail")(other.default_channel).declare()
    assert sweep() == {"tasks_sent": 1}
    assert [each.payload[0] for each in receive(task)] == [["unbound"]]


@pytest.mark.parametrize("broker", ["amqp"], indirect=True)
@pytest.mark.parametrize("no_declare", [False, True])
def test_a_deleted_queue_is_declared_again_or_its_task_is_kept(make_task, send, broker, no_declare):
    task = make_task(task_queues=[Queue(broker.queue, no_declare=no_declare)])
    with task.app.connection() as other:
        queue = Queue(broker.queue)(other.default_channel)
        queue.declare()
        stage(task, "before")
        queue.delete()
        send(task, "after")
        sweep()
        assert [row.last_error for row in StagedTask.objects.all()] == (["Unroutable"] if no_declare else [])
        queue.declare()
    sweep()
    assert [each.payload[0] for each in receive(task)] == [["after"]]


def test_a_broadcast_without_listeners_is_not_kept(make_task, broker):
    task = make_task(task_queues=[Broadcast(broker.queue)])
    with task.app.connection() as other:
        Exchange(broker.queue, "fanout")(other.default_channel).declare()
    stage(task, 1)
    assert not StagedTask.objects.exists()


def test_an_event_without_listeners_does_not_keep_its_task(make_task, broker):
    queue = Queue(broker.queue, Exchange(broker.queue, "topic" if broker.url.startswith("amqp") else "direct"))
    events = broker.queue if broker.url.startswith("amqp") else "events"  # Names that the fixture removes.
    task = make_task(task_queues=[queue], task_send_sent_event=True, event_exchange=events)
    leave(task, 1)
    assert b"task-sent" in bytes(StagedTask.objects.get().message)
    assert (sweep(), len(receive(task))) == ({"tasks_sent": 1}, 1)


def test_a_task_is_staged_while_its_broker_and_its_result_backend_are_down(make_task, broker):
    with BrokerProxy(broker.url) as proxy:
        proxy.fault, proxy.has_seen_task = "down", True
        backend = proxy.url if broker.url.startswith("redis") else "rpc://"
        stage(make_task(broker_write_url=proxy.url, result_backend=backend).s(1).set(countdown=60))
    assert StagedTask.objects.get().last_error.startswith("BrokerUnreachable")
