"""The log names a task that a protected view queues before its COMMIT."""

from __future__ import annotations

from functools import partial
from uuid import uuid4

import pytest
from celery import Celery, chain, chord, group
from celery.contrib.django.task import DjangoTask
from celery.signals import after_task_publish
from django.db import connection, transaction
from django.http import HttpResponse

from django_idempotency import IdempotencyMode
from django_idempotency.http import idempotent_view
from django_idempotency.outbox import stage


@pytest.fixture
def receipt():
    """A task whose messages stay in memory."""

    def send_receipt(): ...

    with Celery("tests", broker="memory://", task_cls=DjangoTask, set_as_current=False) as app:
        app.conf.task_default_queue = "early"  # Other tests read the usual queue, which is one for the whole process.
        yield app.task(name=f"shop.tasks.receipt-{uuid4()}", shared=False)(send_receipt)


@pytest.fixture
def warnings_after(rf, caplog):
    def send(act, mode=IdempotencyMode.ATOMIC, status=201):
        """Send a POST to a protected view that does nothing but this, and return what was logged."""

        def pay(request):
            act()
            return HttpResponse(status=status)

        view = idempotent_view(scope=lambda request: "ann", mode=mode, endpoint="shop.pay")(pay)
        caplog.clear()
        assert view(rf.post("/", headers={"Idempotency-Key": str(uuid4())})).status_code == status
        return [record.getMessage() for record in caplog.records if record.name == "django_idempotency"]

    return send


@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.django_db
def test_a_task_that_is_queued_before_the_commit_is_named_once(warnings_after, receipt, mode):
    (message,) = warnings_after(receipt.delay, mode)
    assert f"{receipt.name} is queued before the COMMIT of shop.pay:POST" in message
    assert "transaction.on_commit()" in message
    assert warnings_after(receipt.delay, mode) == []


WAYS_TO_QUEUE = {
    "task": lambda task: task.delay,
    "options": lambda task: partial(task.apply_async, countdown=1),
    "signature": lambda task: task.si().delay,
    "chain": lambda task: chain(task.si(), task.si()).delay,
    "group": lambda task: group(task.si(), task.si()).delay,
    "chord": lambda task: chord([task.si(), task.si()], task.si()).delay,
    "send_task": lambda task: partial(task.app.send_task, task.name),
}


@pytest.mark.wide
@pytest.mark.parametrize("way", WAYS_TO_QUEUE)
@pytest.mark.django_db(transaction=True)
def test_the_advice_for_an_early_task_holds_for_each_way_to_queue_it(warnings_after, receipt, request, way):
    receipt.app.conf.result_backend = "cache+memory://"  # A chord needs one.
    queue, in_transaction = WAYS_TO_QUEUE[way](receipt), set()

    def note(**_):
        in_transaction.add(connection.in_atomic_block)

    after_task_publish.connect(note)
    request.addfinalizer(partial(after_task_publish.disconnect, note))
    assert warnings_after(lambda: transaction.on_commit(queue)) == []
    assert in_transaction == {False}
    assert warnings_after(queue)[0].endswith("Queue it in a hook of transaction.on_commit().")


@pytest.mark.django_db
def test_the_warning_waits_until_the_task_is_queued(warnings_after, receipt, caplog):
    """A log handler that queues a task would recurse, and wait for the broker's connection."""
    meanwhile = []

    def queue():
        receipt.delay()
        meanwhile.extend(each for each in caplog.records if each.name == "django_idempotency")

    assert (len(warnings_after(queue)), meanwhile) == (1, [])


def test_on_another_database_the_advice_names_that_one(any_alias, db, lab, settings, warnings_after, receipt):
    """delay_on_commit() would not wait for it."""
    alias = lab.session()
    settings.IDEMPOTENCY = {"DATABASES": (alias,), "USING": alias}
    (message,) = warnings_after(receipt.delay, status=400)
    assert f"on_commit(..., using={alias!r})" in message


@pytest.mark.full
@pytest.mark.django_db
def test_a_task_that_retries_itself_is_not_logged(warnings_after, receipt):
    assert warnings_after(lambda: receipt.apply_async(retries=1)) == []


@pytest.mark.django_db(transaction=True)
def test_a_task_that_waits_for_the_commit_is_not_logged(warnings_after, receipt):
    assert warnings_after(receipt.delay_on_commit) == []


@pytest.mark.django_db
def test_a_task_is_not_logged_where_the_view_has_no_transaction(warnings_after, receipt):
    """That of a TestCase does not count."""
    assert warnings_after(receipt.delay, IdempotencyMode.PHASED, status=400) == []


@pytest.mark.django_db
def test_a_staged_task_is_not_logged_but_a_delayed_one_after_it_is(warnings_after, receipt, monkeypatch):
    monkeypatch.setitem(globals(), "send_receipt", receipt)  # where a sweeper looks for it
    assert warnings_after(lambda: stage(receipt)) == []
    assert len(warnings_after(lambda: (stage(receipt), receipt.delay()))) == 1
