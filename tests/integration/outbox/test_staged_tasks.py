"""Staged tasks, with queues inside this process."""

from contextlib import suppress
from datetime import timedelta
from io import StringIO
from threading import Event
from unittest.mock import patch
from uuid import uuid4

import pytest
from celery import Celery, chain
from celery.contrib.django.task import DjangoTask
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import connection, connections, transaction
from django.tasks import task
from django.urls import reverse
from django.utils import timezone

from django_idempotency import failpoints
from django_idempotency.checks.health import check_health
from django_idempotency.functions import once
from django_idempotency.models import StagedTask
from django_idempotency.monitoring.gauges import gauges
from django_idempotency.operations import operation
from django_idempotency.outbox import stage, staged_tasks
from django_idempotency.outbox.sending_staged import send_due
from django_idempotency.tasks import IdempotentTask
from tests.support.payments.card_payments import let_time_pass

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]

app = Celery("outbox", set_as_current=False, broker="memory://", fixups=[])
delivered = []


@app.task(shared=False)
def note(text, staged_id):
    delivered.append((text, staged_id))


@app.task(shared=False, base=IdempotentTask, bind=True, autoretry_for=(OSError,))
@once(key="{staged_id}")
def bound_note(self, text, staged_id):
    delivered.append((text, staged_id))


@app.task(shared=False, typing=False)
def unchecked_note(text, staged_id):
    delivered.append((text, staged_id))


@app.task(shared=False, base=DjangoTask)
def failing(text):
    raise LookupError(text)


@app.task(shared=False, serializer="pickle")
def pickled_note(value):
    delivered.append(value)


@app.task(shared=False, apply_async=lambda *_, **__: None, build_before_commit=True)
def debounced(): ...


class Connecting(DjangoTask):
    build_before_commit = True

    def apply_async(self, *args, producer, **options):
        producer.connection.connect()
        return super().apply_async(*args, producer=producer, **options)


@app.task(shared=False, base=Connecting)
def connecting(): ...


@task(takes_context=True)
def django_note(context, text, staged_id):
    delivered.append((text, staged_id))


@pytest.fixture(autouse=True)
def eager(monkeypatch):
    app.conf.update(task_always_eager=True, task_eager_propagates=False)
    delivered.clear()


def leave(text, task=note):
    failpoints.arm("before_hooks:raise")
    with suppress(failpoints.FailpointReached), transaction.atomic():
        staged_id = stage(task, text)
    failpoints.arm("")
    let_time_pass()
    return staged_id


def test_a_task_is_sent_after_the_commit_unless_its_savepoint_was_rolled_back():
    with transaction.atomic():
        with transaction.atomic():
            stage(note, "undone")
            transaction.set_rollback(True)
        staged_id = stage(note.s("kept").set(queue="mail"))
        assert delivered == []
    assert delivered == [("kept", staged_id)]
    assert not StagedTask.objects.exists()


def test_an_operation_stages_in_its_transactions_only():
    @once(key="{order}")
    @operation(f"outbox.{uuid4().hex}", downstream_takes_keys=True)
    def place(op, *, order):
        op.phase("first", lambda: stage(note, "phase"))
        with pytest.raises(transaction.TransactionManagementError):
            stage(note, "between")
        return op.finish(lambda: stage(note, "finish"))

    place(order=1)
    place(order=1)
    assert [text for text, _ in delivered] == ["phase", "finish"]


def test_bound_and_unchecked_tasks_get_their_id():
    ids = [stage(each, "a") for each in (bound_note, unchecked_note)]
    assert [staged_id for _, staged_id in delivered] == ids


def test_a_transaction_on_a_database_without_keys_is_refused(any_alias, lab, settings):
    settings.IDEMPOTENCY = {"DATABASES": ("default",)}
    with transaction.atomic(lab.aliases[0]), pytest.raises(transaction.TransactionManagementError, match="DATABASES"):
        stage(note, "a")


def test_a_sweep_runs_an_eager_task_in_the_schema_where_it_was_staged(monkeypatch):
    def choose(self, name):
        # On the class, where monkeypatch removes them. Left on the connection, they would change later fingerprints.
        type(self).schema_name = type(self).tenant = name

    monkeypatch.setattr(note, "run", lambda *_, **__: delivered.append(connection.schema_name))
    for name, value in {"set_tenant": choose, "set_schema": choose, "tenant": "public", "schema_name": "acme"}.items():
        monkeypatch.setattr(type(connections["default"]), name, value, raising=False)
    leave("a")
    monkeypatch.setattr(type(connections["default"]), "schema_name", "public")
    send_due("default")
    assert delivered == ["acme"]


def test_what_cannot_be_sent_is_refused_when_staged():
    for call in [(note, object()), (note,), (note, 1, 2), (print, 1), (chain(note.s(1), note.s()),)]:
        with pytest.raises(TypeError, match="stage"):
            stage(*call)
    assert not StagedTask.objects.exists()


def test_a_sweep_sends_a_task_of_django_under_its_id():
    staged_id = leave("a", django_note.using(priority=5))
    assert send_due("default") == {"tasks_sent": 1}
    assert delivered == [("a", staged_id)]


def test_staged_arguments_are_encrypted(settings):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"ENCRYPTION_KEYS": [uuid4().hex]}
    staged_id = leave("secret")
    assert b"secret" not in bytes(StagedTask.objects.get().message)
    send_due("default")
    assert delivered == [("secret", staged_id)]


def test_a_staged_task_is_sent_after_secret_key_was_replaced(settings):
    staged_id = leave("a")
    settings.SECRET_KEY = "n" * 50
    send_due("default")
    assert delivered == [("a", staged_id)]


def test_a_hanging_broker_is_waited_for_once_by_many_commits(monkeypatch):
    app.conf.task_always_eager, answer = False, Event()
    monkeypatch.setattr(app.amqp.Producer, "publish", lambda *_, **__: answer.wait(60))
    for text in "abc":
        stage(note, text)
    answer.set()
    assert sorted(StagedTask.objects.values_list("last_error", flat=True)) == ["", "", "BrokerUnreachable"]


def test_a_task_that_cannot_be_sent_is_kept_and_shown_and_blocks_no_other(admin_client):
    lost, _ = leave("a"), leave("b")
    StagedTask.objects.filter(pk=lost).update(name="<gone>", staged_at=timezone.now() - timedelta(hours=1))
    said = StringIO()
    call_command("idempotency", "sweep", stdout=said)
    with pytest.raises(CommandError, match="Needs attention"):
        call_command("idempotency", "status", stdout=said)
    for text in ("1 task sent", "1 task kept", "1, 1 failed", "W073"):
        assert text in said.getvalue()
    page = admin_client.get(reverse("admin:django_idempotency_idempotencykey_outbox")).text
    assert f"&lt;gone&gt; {lost}" in page
    assert "ImportError" in page


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="SQLite has no locks of rows")
def test_a_sweeper_does_not_wait_for_what_another_is_taking(crowd):
    taken, _ = leave("a"), leave("b")
    with transaction.atomic():
        StagedTask.objects.select_for_update().get(pk=taken)
        assert crowd.start(send_due, "default").result(30) == {"tasks_sent": 1}


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="uses the roles of PostgreSQL")
def test_a_role_without_rights_on_the_outbox_sweeps_and_is_monitored():
    role = f"outbox_{uuid4().hex}"
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(f"CREATE ROLE {role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}")
        cursor.execute(f"REVOKE ALL ON idempotency_staged_task FROM {role}; SET LOCAL ROLE {role}")
        assert send_due("default") == {}
        assert gauges(connection).staged_tasks == 0
        assert not [each for each in check_health(connection, with_encryption=True) if each.id.endswith("W073")]
        transaction.set_rollback(True)


def test_the_error_of_an_eager_task_propagates_as_with_delay_on_commit_but_stops_no_sweep():
    stage(failing, "not propagated")
    app.conf.task_eager_propagates = True
    with pytest.raises(LookupError, match="delayed"), transaction.atomic():
        failing.delay_on_commit("delayed")
    with pytest.raises(LookupError, match="staged"), transaction.atomic():
        stage(failing, "staged")
    StagedTask.objects.update(due_at=timezone.now() - timedelta(hours=1))
    assert send_due("default") == {"tasks_kept": 2}


def test_the_commit_of_a_key_logs_the_error_of_an_eager_task_as_with_delay_on_commit(caplog):
    @once(key="{order}", name="outbox.place")
    def place(order):
        failing.delay_on_commit("delayed")
        stage(failing, "staged")

    app.conf.task_eager_propagates = True
    place(1)
    assert [str(each.exc_info[1]) for each in caplog.records if "hook failed" in each.message] == ["delayed", "staged"]


def test_an_eager_task_gets_the_values_that_its_serializer_keeps():
    stage(pickled_note, {1: ({2}, 3)})
    assert delivered == [{1: ({2}, 3)}]


def test_a_row_is_not_unpickled_unless_the_project_accepts_pickle():
    stage(note.s("a").set(serializer="pickle"))
    assert (delivered, StagedTask.objects.count()) == ([], 1)


def test_a_message_that_cannot_be_kept_is_refused_when_staged():
    app.conf.task_always_eager = False
    for call in (note.s(object()), note.s("a").set(headers={"user": object()})):
        with pytest.raises(TypeError, match="not JSON serializable"):
            stage(call)
    with pytest.raises(ImproperlyConfigured, match="published nothing"):
        stage(debounced)
    assert not StagedTask.objects.exists()


def test_an_override_that_opens_its_producers_connection_leaves_that_of_the_pool_alone():
    app.conf.task_always_eager = False
    with transaction.atomic():
        stage(connecting)
        transaction.set_rollback(True)
    assert not app.pool.connection.connected


@pytest.mark.parametrize(("owner", "method"), [(unchecked_note, "apply_async"), (app, "send_task")])
def test_a_mock_of_celery_is_called_once_after_the_commit(owner, method):
    app.conf.task_always_eager = False
    with patch.object(owner, method) as mock, transaction.atomic():
        stage(unchecked_note, "a")
        mock.assert_not_called()
    mock.assert_called_once()
    assert not StagedTask.objects.exists()


def test_an_eager_sweeper_keeps_a_message_for_a_broker():
    app.conf.task_always_eager = False
    leave("a")
    app.conf.task_always_eager = True
    assert send_due("default") == {"tasks_kept": 1}


def test_a_process_takes_only_its_own_tasks_that_no_sweeper_has():
    swept = leave("swept")
    staged_tasks.take_due("default")
    with transaction.atomic():
        own, _ = stage(note, "own"), stage(note, "of another process")
        connection.run_on_commit.clear()
    assert [staged_tasks.take_own("default", StagedTask(id=each)) for each in (swept, own)] == [False, True]
    assert StagedTask.objects.filter(due_at__lte=staged_tasks._in(30)).count() == 1


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "America/Chicago"])
def test_without_use_tz_a_process_hides_its_own_tasks_for_a_minute(settings, zone):
    settings.USE_TZ, settings.TIME_ZONE = False, zone
    with transaction.atomic():
        staged_id = stage(note, "a")
        connection.run_on_commit.clear()
    assert staged_tasks.take_own("default", StagedTask(id=staged_id))
    assert StagedTask.objects.filter(due_at__range=(staged_tasks._in(0), staged_tasks._in(60))).exists()
