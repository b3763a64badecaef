"""Staged tasks whose base class overrides ``apply_async()``."""

import time
from contextvars import ContextVar
from datetime import timedelta
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from celery import Celery, Task, signals
from django.db import connection, transaction

from django_idempotency.functions import once
from django_idempotency.models import StagedTask
from django_idempotency.outbox import dispatching, sending_staged, stage, staged_tasks
from django_idempotency.outbox.errors import BrokerUnreachable
from django_idempotency.outbox.queues import celery as celery_queue, celery_brokers
from django_idempotency.tasks import IdempotentTask
from tests.support.payments.card_payments import let_time_pass

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]

app = Celery(set_as_current=False, broker="memory://", fixups=[], changes={"task_default_queue": __name__})
locks, put_off, user = set(), [], ContextVar("user", default=None)


class Locking(Task):
    def apply_async(self, args, kwargs, **options):
        if args[0] not in locks:
            locks.add(args[0])
            super().apply_async(args, kwargs, headers={"user": user.get()}, **options)


class WithoutOptions(Task):
    def apply_async(self, args, kwargs, **_):
        super().apply_async(args, kwargs)


class PuttingOff(Task):
    def apply_async(self, *args, **options):
        put_off.append(partial(super().apply_async, *args, **options))


@app.task(shared=False, base=Locking)
def locking(order): ...


@app.task(shared=False, base=WithoutOptions)
def without_options(order): ...


@app.task(shared=False, base=PuttingOff)
def putting_off(order): ...


@app.task(shared=False, base=IdempotentTask)
@once(key="{order}")
def idempotent(order): ...


@app.task(shared=False, base=type("Both", (IdempotentTask, Locking), {}))
@once(key="{order}")
def idempotent_locking(order): ...


@app.task(shared=False, resend_after=timedelta(minutes=5))
def without_base(order): ...


@pytest.fixture(autouse=True)
def fresh(monkeypatch):
    monkeypatch.setattr(dispatching, "_PATIENCE_SECONDS", 30)
    locks.clear()
    user.set("ann")
    receive()


def receive():
    with app.connection() as broker:
        return list(iter(partial(broker.default_channel.basic_get, __name__, no_ack=True), None))


def stage_without_hook(*call):
    with transaction.atomic():
        stage(*call)
        return connection.run_on_commit.pop()[1]


def sweep():
    user.set(None)
    let_time_pass()
    return sending_staged.send_due("default")


@pytest.mark.parametrize("task", [locking, without_options, idempotent_locking])
def test_an_override_sends_nothing_for_a_rollback_and_one_task_for_the_retry(task):
    for rolls_back in (True, False):
        with transaction.atomic():
            stage(task, 1)
            transaction.set_rollback(rolls_back)
        assert len(receive()) == (0 if rolls_back else 1)


def test_the_message_of_an_idempotent_task_is_built_where_it_is_staged(request):
    def attach(headers, **_):
        headers["user"] = user.get()

    signals.before_task_publish.connect(attach)
    request.addfinalizer(partial(signals.before_task_publish.disconnect, attach))
    with transaction.atomic():
        for name in ("north", "south"):
            user.set(name)
            stage(idempotent, name)
    assert [each.headers["user"] for each in receive()] == ["north", "south"]


def test_resend_after_without_idempotent_task_is_warned_of_once_and_the_task_is_sent(caplog):
    for task in (without_base, without_base, idempotent):
        stage(task, 1)
    [warning] = caplog.messages
    assert "without_base is sent without its resend_after" in warning
    assert "base=IdempotentTask" in warning
    assert len(receive()) == 3


def test_a_base_class_may_drop_a_duplicate():
    stage(locking, 1)
    stage(locking, 1)
    assert (len(receive()), StagedTask.objects.count()) == (1, 0)


@pytest.mark.parametrize(("send", "header"), [(stage, "ann"), (stage_without_hook, None)])
def test_a_task_is_not_dropped_by_its_own_lock_after_an_outage(send, header):
    with patch.object(celery_brokers, "publish", side_effect=BrokerUnreachable):
        send(locking, 1)
        assert sweep() == {"tasks_kept": 1}
    sweep()
    assert [each.headers["user"] for each in receive()] == [header]


def test_the_caller_takes_no_lock_for_a_task_that_a_sweeper_has():
    hook = stage_without_hook(locking, 1)
    let_time_pass()
    staged_tasks.take_due("default")
    hook()
    assert not locks


def test_a_call_that_a_base_class_puts_off_reaches_the_broker():
    stage(putting_off, 1)
    put_off.pop()()
    assert len(receive()) == 1


def test_an_override_in_a_sweeper_gets_the_rest_of_the_countdown_and_the_expiry(monkeypatch):
    began = int(time.time())
    monkeypatch.setattr(celery_queue, "time", SimpleNamespace(time=lambda: began))
    stage_without_hook(putting_off.s(1).set(countdown=60, expires=120))
    celery_queue.time.time = lambda: began + 50
    sweep()
    options = put_off.pop().keywords
    assert (options["countdown"], options["expires"]) == (10, 70)
