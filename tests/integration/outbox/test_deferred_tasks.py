"""Which calls of Celery wait for the COMMIT of a key, and which go out at once."""

import time
from contextlib import suppress

import pytest
from asgiref.sync import async_to_sync
from celery import chain, chord, group
from celery.exceptions import Ignore, Retry, TimeoutError as ResultTimeout
from celery.result import ResultSet
from django.contrib.auth.models import Group
from django.db import IntegrityError, connection, transaction
from django.db.models.signals import post_save
from django.http import HttpResponse
from django.test.utils import CaptureQueriesContext
from django.urls import path
from django.utils.deprecation import MiddlewareMixin
from kombu.exceptions import EncodeError

from django_idempotency import IdempotencyMode
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.models import StagedTask
from django_idempotency.operations import operation
from django_idempotency.outbox import send_at_once
from django_idempotency.outbox.deferring import DeferredTasks

pytestmark = pytest.mark.django_db(transaction=True)

MODES = pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])

WAYS = {
    "delay": (lambda task: task.delay("a"), ["a"]),
    "apply_async": (lambda task: task.apply_async(["a"], countdown=5, task_id="no uuid", hint=object()), ["a"]),
    "signature": (lambda task: task.s("a").delay(), ["a"]),
    "chain": (lambda task: chain(task.si("a"), task.si("b")).delay(), ["a"]),
    "group": (lambda task: group(task.si("a"), task.si("b")).delay(), ["a", "b"]),
    "chord": (lambda task: chord([task.si("a"), task.si("b")], task.si("c")).delay(), ["a", "b"]),
    "send_task": (lambda task: task.app.send_task("only.the.worker.has.it", ["a"]), ["a"]),
}


@pytest.fixture
def shop(celery_shop, monkeypatch):
    """Also checks that each claim which has deferred a task settles it."""
    claims, begin = [], DeferredTasks.__init__

    def note_claim(tasks, claim):
        claims.append(claim)
        begin(tasks, claim)

    monkeypatch.setattr(DeferredTasks, "__init__", note_claim)
    yield celery_shop
    assert not any(claim.transactions.deferred for claim in claims)


def sent_in_view(shop, act, **options):
    """Return what the broker has at the end of a view that writes, and then does ``act``."""
    seen = []
    response = shop.post(lambda: (shop.write(), act(), seen.extend(shop.sent)), **options)
    assert response.status_code == options.get("status", 201)
    return seen


@pytest.mark.parametrize("protocol", [1, 2])
@pytest.mark.parametrize("way", WAYS)
def test_a_task_after_a_write_is_sent_after_the_commit(shop, way, protocol, caplog):
    shop.app.conf.task_protocol = protocol
    send, expected = WAYS[way]
    assert sent_in_view(shop, lambda: send(shop.notify)) == []
    assert shop.sent == expected
    assert not StagedTask.objects.exists()
    assert not [record for record in caplog.records if record.levelname in ("WARNING", "ERROR")]


def test_a_deferred_message_has_the_id_and_the_arguments_of_its_call(shop):
    items, results = ["as called"], []
    sent_in_view(shop, lambda: (results.append(shop.notify.delay(items)), items.clear()))
    shop.notify.apply_async((["as called"],), task_id=results[0].id)
    deferred, plain = shop.messages
    assert (deferred.headers, deferred.payload) == (plain.headers, plain.payload)


def test_arguments_that_cannot_be_serialized_fail_at_the_call(shop):
    def send():
        with pytest.raises(EncodeError):
            shop.notify.delay(object())

    sent_in_view(shop, send)
    assert shop.sent == []


def test_the_rows_of_all_tasks_are_written_in_one_statement(shop):
    with CaptureQueriesContext(connection) as queries:
        sent_in_view(shop, lambda: [shop.notify.delay(number) for number in range(5)])
    assert sum("INSERT" in each["sql"] and "staged_task" in each["sql"] for each in queries) == 1
    assert shop.sent == [0, 1, 2, 3, 4]


@MODES
def test_a_rollback_drops_a_task_and_the_retry_sends_it_once(shop, mode):
    sent_in_view(shop, lambda: shop.notify.delay("failed"), status=500, key="k", mode=mode)
    for _ in range(2):
        sent_in_view(shop, lambda: shop.notify.delay("done"), key="k", mode=mode)
    assert shop.sent == ["done"]


def test_the_rollback_of_a_block_of_the_view_drops_only_its_tasks(shop):
    def act():
        shop.notify.delay("kept")
        with suppress(LookupError), transaction.atomic():
            shop.notify.delay("dropped")
            raise LookupError

    sent_in_view(shop, act)
    assert shop.sent == ["kept"]


def alert(shop, *, raises=False):
    try:
        {}["missing"]
    except LookupError:
        shop.notify.delay("alert")
        if raises:
            raise


@MODES
@pytest.mark.parametrize("status", [201, 400, 500])
@pytest.mark.parametrize("atomic_requests", [False, True])
def test_a_task_of_an_except_block_waits_and_is_sent_once_whatever_the_outcome(
    shop, mode, status, atomic_requests, in_atomic_requests
):
    in_atomic_requests(atomic_requests)
    assert sent_in_view(shop, lambda: alert(shop), status=status, mode=mode) == []
    assert (shop.sent, StagedTask.objects.count()) == (["alert"], 0)


@MODES
def test_a_task_of_an_except_block_survives_the_exception(shop, mode):
    with pytest.raises(LookupError, match="missing"):
        sent_in_view(shop, lambda: (shop.notify.delay("dropped"), alert(shop, raises=True)), mode=mode)
    assert (shop.sent, Group.objects.count()) == (["alert"], 0)


@pytest.mark.parametrize("status", [201, 500])
def test_a_task_of_an_except_block_survives_the_rollback_of_a_block_of_the_view(shop, status):
    def act():
        with suppress(LookupError), transaction.atomic():
            alert(shop, raises=True)

    sent_in_view(shop, act, status=status)
    assert shop.sent == ["alert"]


def test_a_task_of_get_or_create_is_dropped_with_its_row(shop):
    def greet(**_):
        shop.notify.delay("welcome")

    post_save.connect(greet, sender=Group)
    shop.post(lambda: Group.objects.get_or_create(name="new"), status=500)
    post_save.disconnect(greet, sender=Group)
    assert (shop.sent, Group.objects.count()) == ([], 0)


@MODES
def test_a_task_of_the_block_that_creates_a_missing_row_is_dropped_with_that_row(shop, mode):
    def find_or_create():
        try:
            Group.objects.get(name="new")
        except Group.DoesNotExist:
            shop.notify.delay(Group.objects.create(name="new").pk)

    for status in 500, 201:
        shop.post(find_or_create, status=status, key="k", mode=mode)
    assert shop.sent == [Group.objects.get().pk]


@pytest.mark.wide
def test_a_missing_row_inside_another_except_block_leaves_its_task_an_alert(shop):
    def act():
        try:
            {}["missing"]
        except LookupError:
            try:
                Group.objects.get(name="missing")
            except Group.DoesNotExist:
                shop.notify.delay("alert")

    sent_in_view(shop, act, status=500)
    assert shop.sent == ["alert"]


class CrashAlert(MiddlewareMixin):
    shop = None

    def process_exception(self, request, exception):
        Group.objects.create(name="crash")
        self.shop.notify.delay("alert")


def test_a_middleware_sends_one_alert_of_a_crash(shop, settings, client, monkeypatch):
    @idempotent_view(scope=lambda request: "ann", endpoint="shop.crash")
    def crash(request):
        shop.write()
        raise LookupError("no such order")

    monkeypatch.setattr(CrashAlert, "shop", shop)
    settings.MIDDLEWARE = [f"{__name__}.CrashAlert"]
    settings.ROOT_URLCONF = type("Site", (), {"urlpatterns": [path("", crash)]})
    with pytest.raises(LookupError, match="no such order"):
        client.post("/", headers={"Idempotency-Key": "k"})
    assert (shop.sent, [*Group.objects.values_list("name", flat=True)]) == (["alert"], ["crash"])


def test_in_a_broken_transaction_only_the_task_of_an_except_block_is_sent(shop):
    def act():
        Group.objects.create(name="twice")
        try:
            Group.objects.create(name="twice")
        except IntegrityError:
            transaction.set_rollback(True)
            shop.notify.delay("alert")
        shop.notify.delay("dropped")

    assert shop.post(act).status_code == 500
    assert shop.sent == ["alert"]


def test_a_task_of_an_except_block_survives_the_rollback_of_the_caller_of_a_function(shop):
    @once(key=lambda: "k", name="tests.deferred.alerting")
    def work():
        shop.write()
        alert(shop, raises=True)

    with pytest.raises(LookupError, match="missing"), transaction.atomic():
        work()
    assert shop.sent == ["alert"]


def test_an_except_block_around_a_whole_function_does_not_save_its_task(shop):
    @once(key=lambda: "k", name="tests.deferred.compensating")
    def compensate():
        shop.write()
        shop.notify.delay("dropped")
        raise OSError("disk full")

    try:
        {}["missing"]
    except LookupError:
        with pytest.raises(OSError, match="disk full"):
            compensate()
    assert shop.sent == []


def test_a_function_that_joins_a_transaction_leaves_its_task_to_that_commit(shop):
    work = once(key="{text}", name="tests.deferred.joining")(lambda text: shop.notify.delay(text) and None)
    assert sent_in_view(shop, lambda: work("in a view")) == []
    sent_in_view(shop, lambda: work("dropped"), status=500)
    assert shop.sent == ["in a view"]


def test_a_function_in_the_block_of_a_caller_without_a_key_stores_its_task_there(shop):
    @once(key=lambda: "k", name="tests.deferred.joined")
    def work():
        shop.write()
        shop.notify.delay("a")

    with transaction.atomic():
        work()
        assert (shop.sent, StagedTask.objects.count()) == ([], 1)
    assert (shop.sent, StagedTask.objects.count()) == (["a"], 0)


def test_each_phase_defers_its_tasks_and_those_between_phases_go_at_once(shop):
    seen = []

    def phase(text):
        shop.write()
        shop.notify.delay(text)
        seen.append(shop.sent)

    def fail():
        phase("dropped")
        alert(shop, raises=True)

    @once(key=lambda: "k")
    @operation("tests.deferred.phases")
    def work(op):
        op.phase("first", lambda: phase("first"))
        shop.notify.delay("between")
        with suppress(LookupError):
            op.phase("failing", fail)
        return op.finish(lambda: phase("last"))

    work()
    assert seen == [[], ["first", "between"], ["first", "between", "alert"]]
    assert shop.sent == ["first", "between", "alert", "last"]


def test_a_task_that_an_event_loop_sends_is_deferred(shop, rf):
    seen = []

    @idempotent_view(scope=lambda request: "ann", endpoint="shop.pay")
    async def pay(request):
        await Group.objects.acreate(name="paid")
        shop.notify.delay("a")
        seen.extend(shop.sent)
        return HttpResponse(status=201)

    assert async_to_sync(pay)(rf.post("/", headers={"Idempotency-Key": "k"})).status_code == 201
    assert (seen, shop.sent) == ([], ["a"])


def test_a_task_before_any_write_goes_at_once(shop):
    seen = []
    shop.post(lambda: (Group.objects.count(), shop.notify.delay("a"), seen.extend(shop.sent)), status=500)
    assert seen == shop.sent == ["a"]


@pytest.mark.parametrize("act", [lambda shop: shop.notify.delay("alert"), alert])
def test_the_retry_of_a_refusal_does_not_send_its_task_again(shop, act):
    for _ in range(2):
        assert shop.post(lambda: act(shop), status=400, key="k").status_code == 400
    assert shop.sent == ["alert"]


def test_a_task_in_a_hook_is_sent_at_once_or_after_the_commit_of_a_block_of_that_hook(shop):
    def send():
        shop.notify.delay("a")
        for text in "b", "dropped":
            with transaction.atomic():
                shop.write()
                shop.notify.delay(text)
                seen.append(shop.sent)
                transaction.set_rollback(text == "dropped")

    seen = []
    sent_in_view(shop, lambda: transaction.on_commit(send))
    assert (seen, shop.sent, StagedTask.objects.count()) == ([["a"], ["a", "b"]], ["a", "b"], 0)


def test_send_at_once_concerns_only_its_block(shop):
    def act():
        with send_at_once():
            shop.notify.delay("at once")
        shop.notify.delay("deferred")

    assert sent_in_view(shop, act) == ["at once"]
    assert shop.sent == ["at once", "deferred"]


def test_a_task_on_a_connection_to_another_broker_goes_at_once(shop):
    with shop.app.connection_for_write("memory://elsewhere/") as other:
        assert sent_in_view(shop, lambda: shop.notify.apply_async(["a"], connection=other)) == ["a"]


@pytest.mark.parametrize(
    ("act", "raised", "expected"),
    [
        (lambda task, other: task.retry(), Retry, ["own"]),
        (lambda task, other: task.replace(other.si("a")), Ignore, ["a"]),
        (lambda task, other: task.replace(group(other.si("a"), other.si("b"))), Ignore, ["a", "b"]),
    ],
    ids=["retry", "replace", "replace by a group"],
)
def test_a_retry_or_a_replacement_survives_the_rollback_of_its_function(shop, act, raised, expected):
    @shop.app.task(bind=True, shared=False)
    @once(key="{text}", name=f"tests.deferred.{shop.app.main}")
    def work(self, text):
        shop.write()
        act(self, shop.notify)

    work.push_request(id="1", args=["own"], kwargs={}, called_directly=False)
    with pytest.raises(raised):
        work.run("own")
    assert shop.sent == expected


@pytest.mark.parametrize("status", [201, 500])
@pytest.mark.parametrize("way", ["delay", "chain", "group", "chord"])
def test_only_the_task_whose_result_the_view_waits_for_goes_at_once(shop, way, status):
    send, expected = WAYS[way]

    def act():
        result = send(shop.notify)
        shop.app.send_task("shop.other", ["other"])
        with pytest.raises(ResultTimeout):
            result.get(timeout=0.01, interval=0.01)

    assert sent_in_view(shop, act, status=status) == expected
    assert shop.sent == expected + ["other"] * (status == 201)
    assert not StagedTask.objects.exists()


def test_a_view_that_polls_a_state_gets_its_task_sent(shop):
    def poll():
        result, deadline = shop.notify.delay("a"), time.monotonic() + 30
        while not shop.sent and time.monotonic() < deadline:
            result.ready()

    assert sent_in_view(shop, poll) == shop.sent == ["a"]


def get_first(shop):
    results = [shop.notify.delay(number) for number in range(6)]
    with pytest.raises(ResultTimeout):
        results[0].get(timeout=0.01, interval=0.01)


def poll_until_sent(shop, results):
    deadline = time.monotonic() + 30
    while not shop.sent and time.monotonic() < deadline:
        results.ready()


def poll_set(shop):
    poll_until_sent(shop, ResultSet([shop.notify.delay(number) for number in range(6)], app=shop.app))


def poll_group(shop):
    tasks = [shop.app.signature(f"shop.step{number}", [number]) for number in range(6)]
    poll_until_sent(shop, group(tasks, app=shop.app).delay())


@pytest.mark.wide
@pytest.mark.parametrize("wait", [get_first, poll_set, poll_group])
def test_waiting_for_one_of_six_tasks_sends_all_six_and_no_unrelated_one(shop, wait):
    def act():
        shop.app.send_task("shop.other", ["unrelated"])
        wait(shop)

    assert sent_in_view(shop, act) == [*range(6)]
    assert shop.sent == [*range(6), "unrelated"]


def test_a_view_that_reports_a_state_leaves_its_task_deferred(shop):
    def report():
        result = shop.notify.delay("a")
        assert (result.state, result.ready()) == ("PENDING", False)

    assert sent_in_view(shop, report) == []


def test_an_eager_task_still_runs_in_the_view(shop):
    shop.app.conf.task_always_eager = True
    results = []
    sent_in_view(shop, lambda: results.append(shop.notify.delay("a").result))
    assert (results, shop.sent) == (["a"], [])


def test_in_a_block_of_a_test_case_a_task_goes_at_once(shop):
    atomic = transaction.atomic()
    atomic._from_testcase = True
    with atomic:
        assert sent_in_view(shop, lambda: shop.notify.delay("a")) == ["a"]
