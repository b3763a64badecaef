"""Staged tasks of ``django.tasks``, with the backend of django-tasks-db."""

from datetime import timedelta
from functools import partial

import pytest
from django.contrib import admin
from django.db import connection, transaction
from django.db.backends.signals import connection_created
from django.http import HttpResponse
from django.utils import timezone

from django_idempotency.http import idempotent_view
from django_idempotency.models import StagedTask
from django_idempotency.outbox import sending_staged, stage
from django_idempotency.outbox.queues import django_tasks
from tests.support.payments.card_payments import let_time_pass

tasks = pytest.importorskip("django.tasks", reason="django.tasks is new in 6.0")

pytestmark = pytest.mark.django_db(transaction=True)


@tasks.task
def receipt(order): ...


@pytest.fixture
def queued(settings, transactional_db):
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "django_tasks_db"]
    settings.TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend", "QUEUES": []}}
    from django_tasks_db.models import DBTaskResult

    if admin.site.is_registered(DBTaskResult):  # It would stay there for other tests, without its app.
        admin.site.unregister(DBTaskResult)
    with connection.schema_editor() as editor:
        editor.create_model(DBTaskResult)
    yield DBTaskResult.objects
    with connection.schema_editor() as editor:
        editor.delete_model(DBTaskResult)


@pytest.fixture
def opened(queued):
    aliases = []

    def note(connection, **_):
        aliases.append(connection.alias)

    connection_created.connect(note)
    yield aliases
    connection_created.disconnect(note)


@pytest.mark.parametrize("by_sweep", [False, True])
def test_20_staged_tasks_equal_an_enqueued_one_and_open_no_connection(queued, opened, by_sweep):
    task = receipt.using(priority=5, queue_name="mail", run_after=timezone.now() + timedelta(minutes=1))
    with transaction.atomic():
        for _ in range(20):
            stage(task, order=1)
        if by_sweep:
            connection.run_on_commit.clear()
        transaction.on_commit(partial(task.enqueue, order=1))
    if by_sweep:
        let_time_pass()
        assert sending_staged.send_due("default") == {"tasks_sent": 20}
    rows = list(queued.values("task_path", "args_kwargs", "priority", "queue_name", "run_after", "backend_name"))
    assert rows == [rows[0]] * 21
    assert (opened, StagedTask.objects.count()) == ([], 0)


def test_an_unknown_backend_with_a_database_reuses_the_connection_of_its_thread(queued, opened, monkeypatch):
    monkeypatch.setattr(django_tasks, "_LOCAL_BACKENDS", ())
    for order in range(20):
        stage(receipt, order)
    assert queued.count() == 20
    assert len(opened) < 10  # It is one, unless a busy machine pauses between two tasks.


@pytest.mark.parametrize("status", [201, 500])
def test_a_task_in_the_database_of_the_key_is_written_at_the_call(queued, rf, status):
    @idempotent_view(scope=lambda request: "ann", endpoint="shop.order")
    def view(request):
        for order in (1, 2):
            receipt.enqueue(order)
        return HttpResponse(queued.count(), status=status)

    assert view(rf.post("/", headers={"Idempotency-Key": "k" * 32})).content == b"2"
    assert queued.count() == (2 if status == 201 else 0)
