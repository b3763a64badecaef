"""The tasks of one COMMIT share their statements, and none is lost or repeated for it."""

from contextlib import suppress
from datetime import timedelta
from itertools import count
from uuid import UUID

import pytest
from celery import current_app
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

from django_idempotency.functions import once
from django_idempotency.models import StagedTask
from django_idempotency.outbox import Unroutable, sending_staged, stage, staged_tasks
from django_idempotency.outbox.commit_hooks import TaskHook, find_dispatcher
from django_idempotency.outbox.dispatching import Dispatcher
from django_idempotency.outbox.errors import BrokerUnreachable
from django_idempotency.outbox.queues import celery_brokers
from django_idempotency.outbox.sending_staged import send_due
from django_idempotency.tasks import IdempotentTask
from tests.support.databases.wire import Wire
from tests.support.payments.card_payments import let_time_pass

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]


class Killed(BaseException):
    pass


@once(key="{staged_id}")
def receipt(text, staged_id): ...


@pytest.fixture
def shop(celery_shop, monkeypatch):
    celery_shop.receipt = celery_shop.app.task(receipt, name="shop.receipt", base=IdempotentTask, shared=False)
    for task in celery_shop.notify, celery_shop.receipt:
        monkeypatch.setitem(current_app.tasks, task.name, task)  # where stage() and a sweeper look for it
    return celery_shop


def defer(shop, number):
    shop.notify.delay(number)


def stage_plain(shop, number):
    stage(shop.notify, number)


def stage_resent(shop, number):
    stage(shop.receipt.s(number).set(countdown=100 * number))


def alternate(shop, number):
    (defer, stage_plain, stage_resent)[number % 3](shop, number)


def post(shop, start, numbers, **options):
    return shop.post(lambda: (shop.write(), [start(shop, number) for number in numbers]), **options)


def sweep():
    for _ in range(2):
        let_time_pass()
        send_due("default")


def count_statements(act):
    with CaptureQueriesContext(connection) as queries:
        act()
    return sum("idempotency_staged_task" in each["sql"] for each in queries)


def before_publishing(shop, monkeypatch, act):
    publish = shop.app.amqp.Producer.publish
    monkeypatch.setattr(shop.app.amqp.Producer, "publish", lambda *args, **kwargs: (act(), publish(*args, **kwargs)))


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="reads the trace of libpq")
@pytest.mark.parametrize(("start", "further"), [(defer, 9), (stage_resent, 9), (stage_plain, 18), (alternate, 15)])
def test_each_further_task_takes_one_round_trip_or_two_if_a_crash_could_repeat_it(shop, start, further):
    def count_round_trips(number):
        with Wire(connection) as wire:
            post(shop, start, range(number))
        return len(wire.round_trips)

    post(shop, start, [0])  # The first claim of a connection may take another way.
    assert count_round_trips(12) - count_round_trips(3) == further
    assert shop.sent == [0, *range(12), *range(3)]
    assert not StagedTask.objects.filter(expected_at=None).exists()


@pytest.mark.parametrize("start", [stage_plain, stage_resent])
@pytest.mark.parametrize("in_blocks", [False, True])
def test_without_a_key_each_further_staged_task_takes_as_few_statements(shop, start, in_blocks):
    @transaction.atomic
    def stage_many(number):
        for argument in range(number):
            with transaction.atomic(savepoint=in_blocks):
                start(shop, argument)

    each = 2 if start is stage_plain else 1
    assert count_statements(lambda: stage_many(12)) - count_statements(lambda: stage_many(3)) == 9 * each
    assert not StagedTask.objects.filter(expected_at=None).exists()


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="the others cannot delete and update in one statement")
@pytest.mark.parametrize(("start", "further"), [(defer, 9), (stage_plain, 0), (stage_resent, 0)])
def test_a_sweep_takes_at_most_one_statement_for_each_further_task(shop, start, further):
    def count_for(number):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(TaskHook, "run", lambda *_, **__: None)  # as if the process had died after its COMMIT
            post(shop, start, range(number))
        StagedTask.objects.filter(expected_at=None).update(due_at="2000-01-01T00:00Z")
        return count_statements(lambda: send_due("default"))

    assert count_for(12) - count_for(3) == further
    assert len(shop.sent) == 15


def test_each_task_is_expected_after_its_own_countdown_unless_its_worker_has_reported(shop, monkeypatch):
    def report_on_first():
        if next(published) == 1:
            StagedTask.objects.filter(pk=ids[0]).update(failures=1)

    published = count()
    before_publishing(shop, monkeypatch, report_on_first)
    with transaction.atomic():
        ids = [stage(shop.receipt.s("a").set(countdown=hours * 3600)) for hours in (0, 0, 2, 1)]
    reported, *rows = (StagedTask.objects.get(pk=each) for each in ids)
    assert reported.expected_at is None
    assert [round((row.expected_at - row.staged_at) / timedelta(hours=1)) for row in rows] == [0, 2, 1]
    assert {round((row.resend_at - row.expected_at).total_seconds()) for row in rows} == {300}


@pytest.mark.parametrize("start", [defer, stage_plain])
@pytest.mark.parametrize("dropped", [{0}, {1}, {3}, {2, 3}, {1, 3}], ids=str)
def test_the_tasks_that_a_savepoint_drops_leave_no_row_of_the_others_behind(shop, start, dropped):
    def start_in_block(shop, number):
        with transaction.atomic():
            with transaction.atomic():
                start(shop, number)
            transaction.set_rollback(number in dropped)

    post(shop, start_in_block, range(4))
    assert (shop.sent, StagedTask.objects.count()) == (sorted({0, 1, 2, 3} - dropped), 0)


@pytest.mark.parametrize("start", [defer, stage_plain])
def test_the_last_task_that_commits_is_recorded_if_a_block_with_several_is_rolled_back(shop, start):
    def act():
        start(shop, 0)
        with transaction.atomic():
            for number in 1, 2, 3:
                start(shop, number)
            transaction.set_rollback(True)

    shop.post(lambda: (shop.write(), act()))
    assert (shop.sent, StagedTask.objects.count()) == ([0], 0)


def test_the_tasks_of_an_except_block_leave_no_row_after_a_rollback(shop):
    def alert_and_go_on(shop, number):
        try:
            {}["missing"]
        except LookupError:
            defer(shop, number)
        defer(shop, "dropped")

    post(shop, alert_and_go_on, range(3), status=500)
    assert (shop.sent, StagedTask.objects.count()) == ([0, 1, 2], 0)


@pytest.mark.parametrize(("status", "sent"), [(400, [0, 1, 2, 3]), (500, [])])
def test_the_tasks_of_a_refusal_share_the_fate_of_its_writes(shop, status, sent):
    for _ in range(2):
        assert post(shop, alternate, range(4), status=status, key="k").status_code == status
    assert (shop.sent, StagedTask.objects.filter(expected_at=None).count()) == (sent, 0)


@pytest.mark.parametrize("start", [defer, stage_plain])
def test_a_hook_of_the_project_keeps_its_place_and_finds_the_tasks_before_it_recorded(shop, start):
    def start_and_look(shop, number):
        start(shop, number)
        if number == 1:
            transaction.on_commit(lambda: seen.append((shop.sent, StagedTask.objects.count())))

    seen = []
    post(shop, start_and_look, range(4))
    assert (seen, shop.sent) == ([([0, 1], 2)], [0, 1, 2, 3])


def test_a_task_does_not_share_the_dispatcher_of_another_database():
    with transaction.atomic():
        TaskHook(Dispatcher("other", has_client=True)).register(connection)  # as after defer_hooks()
        assert find_dispatcher(connection).alias == "default"
        transaction.set_rollback(True)


def test_an_eager_task_that_ends_the_hooks_leaves_those_before_it_recorded(shop, monkeypatch):
    shop.app.conf.update(task_always_eager=True, task_eager_propagates=True)
    monkeypatch.setattr(shop.notify, "run", lambda number: 1 / number)
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        ids = [stage(shop.notify, number) for number in (1, 0, 2)]
    assert {str(row.pk) for row in StagedTask.objects.all()} == set(ids[1:])


@pytest.mark.parametrize(
    ("start", "error", "in_the_end", "listed"),
    [
        (defer, Unroutable, [0, 2, 3, 1], 0),
        (defer, ConnectionError, [0, 2, 3], 1),
        (stage_plain, Unroutable, [0, 2, 3, 1], 0),
    ],
)
def test_a_message_that_fails_among_others_leaves_only_its_own_row(shop, monkeypatch, start, error, in_the_end, listed):
    def publish_or_fail(producer, body, **options):
        if options["headers"]["argsrepr"] in ("(1,)", "[1]"):
            raise error
        return publish(producer, body, **options)

    publish = shop.app.amqp.Producer.publish
    with monkeypatch.context() as patch:
        patch.setattr(shop.app.amqp.Producer, "publish", publish_or_fail)
        post(shop, start, range(4))
    assert (shop.sent, StagedTask.objects.count()) == ([0, 2, 3], 1)
    sweep()
    assert (shop.sent, StagedTask.objects.count()) == (in_the_end, listed)


def test_a_broker_that_goes_down_among_deferred_tasks_leaves_none_in_doubt(shop, monkeypatch):
    def connect_twice(app, producers):
        if len(shop.sent) >= 2:
            raise BrokerUnreachable
        connect(app, producers)

    connect = celery_brokers.require_connection
    with monkeypatch.context() as patch:
        patch.setattr(celery_brokers, "require_connection", connect_twice)
        post(shop, defer, range(4))
    assert (shop.sent, [row.kind for row in StagedTask.objects.all()]) == ([0, 1], ["celery-held"] * 2)
    sweep()
    assert (sorted(shop.sent), StagedTask.objects.count()) == ([0, 1, 2, 3], 0)


def test_a_deferred_task_that_a_sweeper_takes_meanwhile_is_not_sent_with_the_others(shop, monkeypatch):
    def take_the_rest():
        StagedTask.objects.update(kind="celery-taken")

    before_publishing(shop, monkeypatch, take_the_rest)
    post(shop, defer, range(3))
    assert (shop.sent, StagedTask.objects.count()) == ([0], 2)


def test_the_row_of_a_staged_plain_task_is_gone_before_the_next_task_is_sent(shop, monkeypatch):
    """A sweeper would repeat each row that a crash leaves."""
    rows = []
    send_within = sending_staged.send_within
    monkeypatch.setattr(
        sending_staged, "send_within", lambda *args: (rows.append(StagedTask.objects.count()), send_within(*args))[1]
    )
    post(shop, stage_plain, range(3))
    assert rows == [3, 2, 1]


@pytest.mark.parametrize("start", [defer, alternate])
def test_a_kill_at_each_point_repeats_no_deferred_task_and_leaves_at_most_one_in_doubt(shop, monkeypatch, start):
    """The process dies before one of the statements and messages that follow its COMMIT, and does nothing after it."""

    def step(error):
        if steps_left:
            steps_left[0] -= 1
            if steps_left[0] < 0:
                raise error

    def execute_unless_dead(execute, *arguments):
        step(Killed)
        return execute(*arguments)

    def act():
        transaction.on_commit(lambda: steps_left.append(point))
        shop.write()
        for number in numbers:
            start(shop, number)

    steps_left = []
    before_publishing(shop, monkeypatch, lambda: step(ConnectionError))
    for point in count():
        numbers = range(6 * point, 6 * point + 4)
        with suppress(Killed), connection.execute_wrapper(execute_unless_dead):
            shop.post(act)
        has_survived = steps_left.pop() >= 0
        sweep()
        deferred = [number for number in numbers if start is defer or number % 3 == 0]
        unsent = set(numbers) - set(shop.sent)
        listed = StagedTask.objects.filter(last_error__startswith="It may have been sent")
        assert all(shop.sent.count(number) <= 1 for number in deferred)
        assert unsent <= set(deferred)
        assert len(unsent) <= listed.count() <= 1
        StagedTask.objects.all().delete()
        if has_survived:
            break
    assert point >= 8


class Name(str):
    __slots__ = ()


def test_the_calls_keep_their_order_across_batches_although_sweeps_have_failed(monkeypatch):
    monkeypatch.setattr(staged_tasks, "BATCH", 2)
    rows = [StagedTask(id=UUID(int=n), kind="celery-held", name=Name("step"), message=b"") for n in range(5)]
    staged_tasks.add("default", rows)
    let_time_pass()
    staged_tasks.give_back("default", staged_tasks.take_due("default"))
    assert [row.pk.int for _ in range(3) for row in staged_tasks.take_due("default")] == [0, 1, 2, 3, 4]
