"""A plain ``enqueue()`` of ``django.tasks`` waits for the COMMIT of a key."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from inspect import iscoroutinefunction
from math import inf
from types import MappingProxyType, SimpleNamespace
from uuid import uuid4

import pytest
from asgiref.local import Local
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
from django_idempotency.outbox import send_at_once, sending_deferred, stage
from django_idempotency.outbox.queues.base import TAKEN
from django_idempotency.outbox.sending_staged import send_due
from django_idempotency.storage import tenants
from tests.support.timing.waiting import eventually

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]

runs = []
steps = {}
tenant, of_request = ContextVar("tenant", default=None), Local()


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


@task
def note_tenant():
    runs.append((tenant.get(), getattr(of_request, "tenant", None)))


@task
def take_step(name):
    runs.append(f"{name} begins")
    steps.get(name, lambda: None)()
    runs.append(f"{name} ends")


def undeclared(text):
    runs.append(text)


@pytest.fixture
def shop(celery_shop, settings):
    settings.TASKS = TASKS
    runs.clear()
    steps.clear()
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
    StagedTask.objects.update(due_at=F("due_at") - timedelta(minutes=16))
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


@pytest.mark.parametrize("send", [post, leave_unsent], ids=["by the request", "by a sweep"])
@pytest.mark.parametrize(
    ("language", "zone", "name"),
    [("de", "Asia/Tokyo", "Asia/Tokyo"), (None, timezone.get_fixed_timezone(-90), "-0130")],
)
def test_an_immediate_task_has_the_language_and_the_time_zone_of_its_call(shop, send, language, zone, name):
    def act():
        with translation.override(language), timezone.override(zone):
            note_locale.enqueue()

    send(shop, act)
    sweep()
    assert runs == [(language, name)]


@pytest.mark.parametrize("backend", ["default", "in a thread"])
@pytest.mark.parametrize("when", ["after the commit", "at a read", "after a rollback"])
def test_a_task_and_its_backend_have_the_context_variables_of_the_call(shop, settings, backend, when):
    settings.TASKS = TASKS | {"in a thread": {"BACKEND": f"{__name__}.SchemaBackend"}}

    def act():
        of_request.tenant = "acme"
        with tenant.set("acme"):
            try:
                raise LookupError  # noqa: TRY301
            except LookupError:  # A rollback does not drop an alert.
                result = note_tenant.using(backend=backend).enqueue()
        del of_request.tenant
        if when == "at a read":
            assert result.id

    post(shop, act, status=500 if when == "after a rollback" else 201)
    assert runs == [("acme", "acme")]


def sweep_elsewhere(seconds_later):
    """Sweep as another process would, and return what it has counted."""

    def run():
        StagedTask.objects.update(due_at=F("due_at") - timedelta(seconds=seconds_later))
        try:
            return send_due("default")
        finally:
            connections.close_all()

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(run).result()


class TestSlowImmediateTasks:
    IN_ORDER = ("first begins", "first ends", "second begins", "second ends")

    def start_both(self):
        take_step.enqueue("first")
        take_step.enqueue("second")

    @pytest.mark.parametrize("slow", ["the first task", "an earlier hook"])
    def test_a_sweep_leaves_them_to_their_request(self, shop, slow):
        counted = []

        def take_ten_minutes():
            counted.append(sweep_elsewhere(seconds_later=600))

        def act():
            if slow == "an earlier hook":
                transaction.on_commit(take_ten_minutes)
            else:
                steps["first"] = take_ten_minutes
            self.start_both()

        post(shop, act)
        assert (counted, *runs) == ([{}], *self.IN_ORDER)

    def test_a_sweep_leaves_one_that_a_hook_has_started_to_its_request(self, shop):
        counted = []
        steps["first"] = lambda: counted.append(sweep_elsewhere(seconds_later=600))
        post(shop, lambda: transaction.on_commit(partial(take_step.enqueue, "first")))
        assert (counted, *runs) == ([{}], *self.IN_ORDER[:2])

    def test_after_a_crash_they_wait_for_a_quarter_of_an_hour(self, shop):
        leave_unsent(shop, self.start_both)
        assert sweep_elsewhere(seconds_later=600) == {}
        assert (sweep_elsewhere(seconds_later=300), *runs) == ({"tasks_sent": 2}, *self.IN_ORDER)

    @pytest.mark.thorough
    def test_on_sqlite_one_can_read_work_and_save_in_one_block(self, tmp_path):
        command = [sys.executable, "-m", "tests.support.sites.sqlite_slow_task", tmp_path / "db.sqlite3"]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
        assert done.stdout.strip() == "201 ['invoiced']", done.stderr

    def test_a_sweep_runs_an_asynchronous_one(self, shop):
        leave_unsent(shop, lambda: async_receipt.enqueue("a"))
        assert (sweep(), runs) == ({"tasks_sent": 1}, ["a"])

    def test_one_that_hangs_in_a_sweep_holds_back_only_those_of_its_request(self, shop, monkeypatch):
        has_begun, may_end = threading.Event(), threading.Event()
        steps["first"] = lambda: (has_begun.set(), may_end.wait(30))
        send_within = sending_deferred.send_within

        def hurry(seconds, messages):
            """Let the time for the first task be over at once. No other call runs out of time on a busy machine."""
            is_first = not has_begun.is_set() and StagedTask.objects.filter(kind=TAKEN).exists()
            errors = send_within(0 if is_first else 60, messages)
            assert not is_first or has_begun.wait(30)
            return errors

        monkeypatch.setattr(sending_deferred, "send_within", hurry)
        leave_unsent(shop, self.start_both)
        leave_unsent(shop, partial(take_step.enqueue, "other"))
        try:
            assert sweep() == {"tasks_kept": 1, "tasks_sent": 1}
            assert (sweep_elsewhere(seconds_later=0), runs) == ({}, ["first begins", "other begins", "other ends"])
        finally:
            may_end.set()
        eventually(lambda: StagedTask.objects.count() == 1, "the first task is recorded as sent")
        assert (sweep(), *runs[3:]) == ({"tasks_sent": 1}, *self.IN_ORDER[1:])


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


class Cents(int):
    pass


class TestStoring:
    def test_a_model_as_an_argument_is_refused_at_the_call(self, shop):
        def act():
            with pytest.raises(TypeError, match="Group"):
                receipt.enqueue(Group())

        post(shop, act)
        assert runs == []

    @pytest.mark.parametrize("value", [mark_safe("<p>"), {1: [2.5, None]}, "\0", 2**70, "\ud800", Cents(5)], ids=ascii)
    def test_a_sweep_passes_the_arguments_of_the_call(self, shop, value):
        leave_unsent(shop, lambda: receipt.enqueue(value))
        assert (sweep(), runs) == ({"tasks_sent": 1}, [value])

    @pytest.mark.parametrize(
        "start", [lambda declared, value: declared.enqueue(value), stage], ids=["enqueue", "stage"]
    )
    def test_a_sweep_passes_whatever_django_takes_as_an_argument(self, shop, start):
        value = [b"a", range(2), MappingProxyType({"limit": inf})]
        leave_unsent(shop, lambda: start(receipt, value))
        assert (sweep(), runs) == ({"tasks_sent": 1}, [["a", [0, 1], {"limit": inf}]])

    @pytest.mark.parametrize("value", [uuid4(), b"\xff"], ids=["UUID", "no text"])
    def test_any_other_argument_goes_to_the_backend_at_once(self, shop, value):
        assert post(shop, lambda: export.enqueue(value)) == [(5, value)]

    def test_a_call_with_an_option_that_cannot_be_stored_is_sent_after_the_commit(self, shop):
        timeout = object()
        assert post(shop, lambda: replace(export, timeout=timeout).enqueue("a")) == []
        assert runs == [(timeout, "a")]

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
