"""A plain ``enqueue()`` of ``django.tasks`` waits for the COMMIT of a key."""

import threading
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from inspect import iscoroutinefunction
from types import SimpleNamespace

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import connection, connections, transaction
from django.db.models import F
from django.http import HttpResponse
from django.tasks import Task, task, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.backends.immediate import ImmediateBackend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.test import RequestFactory, override_settings
from django.utils import timezone, translation
from django.utils.safestring import mark_safe

from django_idempotency import IdempotencyMode, failpoints
from django_idempotency.http import idempotent_view
from django_idempotency.models import StagedTask
from django_idempotency.outbox import send_at_once, stage
from django_idempotency.outbox.sending_staged import send_due
from django_idempotency.storage import tenants

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]

runs = []


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskWithTimeout(Task):
    timeout: object = None


class RemoteDatabaseBackend(BaseTaskBackend):
    """Its name says nothing: it notes the call, which no rollback takes back."""

    task_class = TaskWithTimeout

    def enqueue(self, task, args, kwargs):
        runs.append((task.timeout, *args))
        if args == ("unconfirmed",):
            raise TimeoutError
        return SimpleNamespace(id=str(len(runs)))


TASKS = {
    "default": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
    "dummy": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"},
    "remote": {"BACKEND": f"{__name__}.RemoteDatabaseBackend"},
}

with override_settings(TASKS=TASKS):

    @task(backend="remote", timeout=5)
    def export(text): ...


@task
def receipt(text):
    runs.append(text)
    return Group.objects.count()


@task
async def async_receipt(text):
    runs.append(text)
    return await Group.objects.acount()


@task
def look_around():
    runs.append((threading.current_thread(), connection.in_atomic_block))


@task
def fail_in_select():
    with connection.cursor() as cursor:
        cursor.execute("SELECT * FROM no_such_table")


@task
def send_item():
    view = idempotent_view(scope=lambda request: "ann", endpoint="shop.item")(lambda request: HttpResponse(status=201))
    runs.append(view(RequestFactory().post("/")).status_code)


@task
def write_and_export():
    Group.objects.create(name="by the task")
    export.enqueue("a")


@task
def note_schema():
    runs.append(tenants.read_schemas())


@task
def note_locale():
    runs.append((translation.get_language(), timezone.get_current_timezone_name()))


def undeclared(text):
    runs.append(text)


@pytest.fixture
def shop(celery_shop, settings):
    settings.TASKS = TASKS
    runs.clear()
    return celery_shop


def post(shop, act, **options):
    """Return what has run at the end of a view that writes, and then does ``act``."""
    seen = []
    response = shop.post(lambda: (shop.write(), act(), seen.extend(runs)), **options)
    assert response.status_code == options.get("status", 201)
    return seen


def leave_unsent(shop, act):
    failpoints.arm("before_hooks:raise")
    post(shop, act)
    failpoints.arm("")
    assert runs == []


def sweep():
    StagedTask.objects.update(due_at=F("due_at") - timedelta(minutes=10))
    return send_due("default")


WAYS = {
    "enqueue": lambda: receipt.enqueue("a"),
    "aenqueue": lambda: async_to_sync(receipt.aenqueue)(text="a"),
    "on_commit": lambda: transaction.on_commit(partial(receipt.enqueue, "a")),
    "undeclared": lambda: task(undeclared).enqueue("a"),
}


@pytest.mark.parametrize("way", WAYS)
def test_after_a_500_and_a_retry_there_is_one_receipt(shop, way):
    assert [post(shop, WAYS[way], status=status, key="k" * 32) for status in (500, 201)] == [[], []]
    assert (runs, Group.objects.count(), StagedTask.objects.count()) == (["a"], 1, 0)


def test_a_task_whose_select_fails_leaves_the_order(shop):
    post(shop, fail_in_select.enqueue)
    assert (Group.objects.count(), StagedTask.objects.count()) == (1, 0)


def test_a_task_whose_select_fails_leaves_the_order_if_its_result_is_read(shop):
    post(shop, lambda: fail_in_select.enqueue().id)
    assert Group.objects.count() == 1


def test_an_immediate_task_has_the_language_and_the_time_zone_of_its_call(shop):
    def act():
        with translation.override("de"), timezone.override("Asia/Tokyo"):
            note_locale.enqueue()

    assert post(shop, act) == []
    assert runs == [("de", "Asia/Tokyo")]


@pytest.mark.parametrize("start", [look_around.enqueue, lambda: transaction.on_commit(look_around.enqueue)])
def test_an_immediate_task_runs_in_the_thread_of_the_request_after_the_commit(shop, start):
    post(shop, start)
    assert runs == [(threading.current_thread(), False)]


def test_a_task_runs_at_once_before_any_write_and_when_asked_to(shop):
    def act():
        receipt.enqueue("a")
        shop.write()
        with send_at_once():
            receipt.enqueue("b")

    shop.post(act, status=500)
    assert runs == ["a", "b"]


@pytest.mark.django_db
def test_nothing_is_deferred_in_a_test_case(shop):
    assert post(shop, WAYS["enqueue"]) == ["a"]


def test_the_dummy_backend_collects_its_task_at_the_call(shop):
    post(shop, lambda: receipt.using(backend="dummy").enqueue("a"), status=500)
    assert len(task_backends["dummy"].results) == 1


def test_aenqueue_stays_a_coroutine_function():
    assert iscoroutinefunction(receipt.aenqueue)


class TestResults:
    @pytest.mark.parametrize("declared", [receipt, task(undeclared)], ids=["stored", "not stored"])
    def test_the_first_read_before_the_commit_sends_only_its_task(self, shop, declared):
        def act():
            declared.enqueue("unread")
            result = declared.enqueue("read")
            assert result.id == result.id

        assert post(shop, act) == ["read"]
        assert (runs, StagedTask.objects.count()) == (["read", "unread"], 0)

    @pytest.mark.parametrize("declared", [receipt, async_receipt], ids=["def", "async def"])
    def test_a_read_in_an_asynchronous_view_runs_the_task_in_the_transaction(self, shop, async_rf, declared):
        @idempotent_view(scope=lambda request: "ann", endpoint="shop.order")
        async def view(request):
            await Group.objects.acreate(name="order")
            read = await declared.aenqueue("read")
            await declared.aenqueue("unread")
            return HttpResponse(f"{read.return_value} {runs}")

        response = async_to_sync(view)(async_rf.post("/", headers={"Idempotency-Key": "k" * 32}))
        assert (response.text, runs) == ("1 ['read']", ["read", "unread"])

    def test_a_read_after_the_commit_gives_the_real_result(self, shop):
        results = []
        assert post(shop, lambda: results.append(receipt.enqueue("a"))) == []
        assert (results[0].return_value, runs) == (1, ["a"])

    def test_an_earlier_hook_can_read_the_result(self, shop):
        results = []

        def act():
            transaction.on_commit(lambda: runs.append(results[0].return_value))
            results.append(receipt.enqueue("a"))

        post(shop, act)
        assert (runs, StagedTask.objects.count()) == (["a", 1], 0)

    def test_a_read_after_a_rollback_sends_nothing(self, shop):
        results = []
        post(shop, lambda: results.append(receipt.enqueue("a")), status=500)
        with pytest.raises(TaskResultDoesNotExist):
            _ = results[0].id
        assert runs == []


class TestStoring:
    def test_a_model_as_an_argument_is_refused_at_the_call(self, shop):
        def act():
            with pytest.raises(TypeError, match="Group"):
                receipt.enqueue(Group())

        post(shop, act)
        assert runs == []

    @pytest.mark.parametrize("value", [mark_safe("<p>"), {1: [2.5, None]}, "\0"])
    def test_a_sweep_passes_the_arguments_of_the_call(self, shop, value):
        leave_unsent(shop, lambda: receipt.enqueue(value))
        assert (sweep(), runs) == ({"tasks_sent": 1}, [value])

    @pytest.mark.parametrize(("timeout", "value"), [(5, 2**70), (5, "\ud800"), (object(), "a")], ids=range(3))
    def test_a_call_that_cannot_be_stored_is_sent_after_the_commit(self, shop, timeout, value):
        assert post(shop, lambda: replace(export, timeout=timeout).enqueue(value)) == []
        assert runs == [(timeout, value)]

    @pytest.mark.parametrize("start", [TaskWithTimeout.enqueue, stage], ids=["enqueue", "stage"])
    @pytest.mark.parametrize("timeout", [5, None, timedelta(minutes=1)])
    def test_a_sweep_keeps_the_options_of_the_backend(self, shop, start, timeout):
        leave_unsent(shop, lambda: start(replace(export, timeout=timeout), "a"))
        assert (sweep(), runs) == ({"tasks_sent": 1}, [(timeout, "a")])

    def test_stage_refuses_an_option_that_it_cannot_store(self, shop):
        with pytest.raises(TypeError, match="cannot be staged"):
            stage(replace(export, timeout=object()), "a")

    def test_a_task_that_its_backend_has_not_confirmed_waits_for_a_person(self, shop):
        post(shop, lambda: export.enqueue("unconfirmed"))
        assert (sweep(), len(runs)) == ({}, 1)
        assert "may have been sent" in StagedTask.objects.get().last_error

    @pytest.mark.parametrize("backend", ["default", "in a thread"])
    @pytest.mark.parametrize("by_sweep", [False, True])
    def test_the_schema_of_the_call_is_restored(self, shop, settings, monkeypatch, backend, by_sweep):
        settings.TASKS = TASKS | {"in a thread": {"BACKEND": f"{__name__}.SchemaBackend"}}
        wrapper = type(connections["default"])
        for name, value in vars(WithTenants).items():
            if not name.startswith("_"):
                monkeypatch.setattr(wrapper, name, value, raising=False)

        def act():
            with tenants.in_schemas({"default": "acme"}):
                note_schema.using(backend=backend).enqueue()

        (leave_unsent if by_sweep else post)(shop, act)
        sweep()
        assert [each["default"] for each in runs] == ["acme"]


class WithTenants:
    """What django-tenants adds to a connection."""

    tenant = "public"
    schema_name = property(lambda self: self.tenant)

    def set_tenant(self, tenant):
        self.tenant = tenant

    set_schema = set_tenant


class SchemaBackend(BaseTaskBackend):
    def enqueue(self, task, args, kwargs):
        return ImmediateBackend(self.alias, {}).enqueue(task, args, kwargs)


class TestKeyOfSender:
    @pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.AT_MOST_ONCE])
    @pytest.mark.parametrize("when", ["before a write", "awaited before a write", "read", "unread"])
    def test_it_does_not_cover_a_request_of_an_immediate_task(self, shop, mode, when):
        acts = {
            "before a write": send_item.enqueue,
            "awaited before a write": async_to_sync(send_item.aenqueue),
            "read": lambda: (shop.write(), send_item.enqueue().id),
            "unread": lambda: (shop.write(), send_item.enqueue()),
        }
        assert shop.post(acts[when], mode=mode).status_code == 201
        assert runs == [400]

    def test_the_messages_of_a_task_that_runs_in_its_transaction_wait_for_the_commit(self, shop):
        for status in (500, 201):
            shop.post(write_and_export.enqueue, status=status)
        assert runs == [(5, "a")]
