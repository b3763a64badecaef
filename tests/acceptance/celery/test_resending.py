"""Staged tasks that may be lost, on real brokers. The test is the worker, so that it can lose a message."""

import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import Mock
from uuid import uuid4

import pytest
from celery import Celery
from celery.app.trace import build_tracer
from celery.backends.base import BaseBackend
from celery.exceptions import Ignore, Reject, Retry, SoftTimeLimitExceeded, TimeLimitExceeded, WorkerLostError
from celery.signals import task_failure, task_revoked
from celery.worker import state
from django.db import connection
from django.db.models import F
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from django_idempotency.celery_tasks import reports
from django_idempotency.checks.registered import find_health_faults
from django_idempotency.core.errors import InProgress, StoreUnavailable
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.operations import Declined, operation
from django_idempotency.outbox import dispatching, stage
from django_idempotency.outbox.sending_staged import send_due
from django_idempotency.outbox.staged_tasks import measure_backlog
from django_idempotency.recovery.sweeping import Sweep
from django_idempotency.tasks import IdempotentTask
from tests.integration.management.helpers import command
from tests.support.timing.waiting import eventually

mail = Mock(return_value=None)


@once(key="{staged_id}")
def receipt(staged_id):
    mail()


send_receipt = receipt  # Each test puts its task under the first name, where a sweeper looks for it.


class Worker:
    def __init__(self, queue):
        self.queue = queue

    def fetch(self):
        return eventually(lambda: self.queue.get(no_ack=True), "a message arrives")

    def run(self, message=None):
        message = message or self.fetch()
        args, kwargs, followers = message.decode()
        request = {**message.headers, **followers, "delivery_info": message.delivery_info}
        task = receipt.app.tasks[request["task"]]
        build_tracer(task.name, task, app=task.app)(request["id"], args, kwargs, request)


@pytest.fixture
def worker(committed_on_server, broker, monkeypatch):
    mail.reset_mock(side_effect=True)
    monkeypatch.setattr(dispatching, "_PATIENCE_SECONDS", 60)  # for a busy machine
    with Celery(set_as_current=False, fixups=[]) as app:
        app.conf.update(broker_url=broker.url, broker_transport_options=broker.options, task_default_queue=broker.queue)
        options = {"autoretry_for": (OSError,), "default_retry_delay": 3600}
        task = app.task(send_receipt, base=IdempotentTask, shared=False, lazy=False, **options)
        monkeypatch.setitem(globals(), "receipt", task)
        with app.connection_for_read() as reading:
            yield Worker(app.amqp.queues[broker.queue].bind(reading.default_channel))


def sweep_after(minutes):
    """Return how many copies a sweep sends."""
    passed = timedelta(minutes=minutes)
    StagedTask.objects.update(expected_at=F("expected_at") - passed, resend_at=F("resend_at") - passed)
    sweep = Sweep("default")
    sweep.send_last_tasks()
    return sweep.tasks["tasks_resent"]


def test_with_resend_after_none_a_message_that_a_dying_worker_has_fetched_is_lost(worker):
    receipt.resend_after = None
    stage(receipt)
    worker.fetch()
    assert (sweep_after(60), StagedTask.objects.count(), worker.queue.get(), mail.call_count) == (0, 0, None, 0)


def test_lost_messages_are_sent_again_under_their_ids_with_growing_pauses(worker):
    ids = {stage(receipt) for _ in range(3)}
    assert measure_backlog("default").staged == 0
    for too_early, rest in [(3, 3), (4, 4), (12, 4)]:
        assert {worker.fetch().headers["id"] for _ in ids} == ids
        assert [sweep_after(too_early), sweep_after(rest)] == [0, 3]
    for _ in ids:
        worker.run()
    assert (mail.call_count, StagedTask.objects.count()) == (3, 0)


def declare(monkeypatch, function, **options):
    task = receipt.app.task(function, base=IdempotentTask, shared=False, lazy=False, **options)
    monkeypatch.setitem(globals(), function.__name__, task)
    return task


def test_a_task_that_may_make_a_new_key_in_each_run_gets_no_copy_and_is_listed(worker, monkeypatch):
    @once(key=lambda: uuid4().hex, name=f"tests.{uuid4().hex}")
    def remind():
        mail()

    stage(declare(monkeypatch, remind))
    delayed = worker.fetch()
    assert (sweep_after(58), measure_backlog("default").failed) == (0, 0)
    assert (sweep_after(3), measure_backlog("default").failed, worker.queue.get()) == (0, 1, None)
    worker.run(delayed)
    assert (mail.call_count, StagedTask.objects.count()) == (1, 0)


@pytest.mark.wide
def test_a_task_whose_key_is_a_callable_gets_copies_if_it_asks_for_them(worker, monkeypatch):
    @once(key=lambda staged_id: staged_id, name=f"tests.{uuid4().hex}")
    def remind(staged_id):
        mail()

    stage(declare(monkeypatch, remind, resend_after=timedelta(minutes=5)))
    worker.fetch()
    assert sweep_after(6) == 1


@pytest.mark.wide
def test_a_message_that_its_copy_has_overtaken_starts_no_linked_task_again(worker, monkeypatch):
    stage(receipt.s().set(link=receipt.app.signature("follower")))
    delayed = worker.fetch()
    assert sweep_after(6) == 1
    worker.run()
    assert worker.fetch().headers["task"] == "follower"
    monkeypatch.setattr(reports, "time", SimpleNamespace(time=lambda: time.time() + 6 * 60))
    worker.run(delayed)
    assert_no_more_messages(worker)


@pytest.mark.wide
@pytest.mark.parametrize("failures", [0, 1])
def test_the_lost_retry_for_the_next_page_is_listed_and_not_taken_for_done(worker, monkeypatch, failures):
    @once(key="{page}", name=f"tests.{uuid4().hex}")
    def export(page):
        if page == 1:
            task.retry(args=[2], throw=False)
        else:
            mail()

    task = declare(monkeypatch, export, autoretry_for=(OSError,))
    mail.side_effect = [OSError] * failures + [None]
    stage(task, 1)
    for _ in range(1 + failures):
        worker.run()
    delayed = worker.fetch()
    assert (sweep_after(60), sweep_after(12 * 60), measure_backlog("default").failed) == (0, 0, 1)
    worker.run(delayed)
    assert (mail.call_count, StagedTask.objects.count()) == (1 + failures, 0)


@pytest.mark.wide
def test_a_task_that_was_not_staged_needs_no_table_of_tasks(worker):
    receipt.delay("order-7")
    with CaptureQueriesContext(connection) as queries:
        worker.run()
    assert mail.call_count == 1
    assert "staged_task" not in str(queries.captured_queries)


def test_a_long_queue_gets_one_copy_which_does_nothing_even_after_the_retention(worker):
    for _ in range(12):
        stage(receipt)
    assert sweep_after(60) == 1
    assert "12 sent tasks" in str(find_health_faults("default"))
    for _ in range(12):
        worker.run()
    IdempotencyKey.objects.all().delete()
    worker.run()
    assert mail.call_count == 12


class Results(BaseBackend):
    """Like the backends for databases, and unlike that for Redis, it lets any state replace SUCCESS."""

    def __init__(self, app):
        super().__init__(app)
        self.states = []

    def _store_result(self, task_id, result, state, *_, **__):
        self.states.append(state)


@pytest.mark.parametrize(
    ("error", "ignore_result", "states"),
    [(None, False, ["STARTED", "SUCCESS"]), (LookupError, False, ["STARTED", "FAILURE"]), (None, True, [])],
)
def test_with_track_started_a_needless_copy_leaves_the_state_alone(worker, monkeypatch, error, ignore_result, states):
    app = receipt.app
    app.conf.task_track_started = True
    del app.tasks[receipt.name]
    task = app.task(send_receipt, base=IdempotentTask, shared=False, lazy=False)
    monkeypatch.setitem(globals(), "receipt", task)
    task.backend = Results(app)
    mail.side_effect = error
    stage(task.s().set(ignore_result=ignore_result))
    assert sweep_after(6) == 1
    worker.run()
    worker.run()
    assert (mail.call_count, task.backend.states) == (1, states)


def test_no_copy_is_sent_during_a_countdown(worker):
    stage(receipt.s().set(countdown=2 * 86_400))
    worker.fetch()
    assert [sweep_after(48 * 60), sweep_after(6)] == [0, 1]


def test_a_task_that_is_retrying_is_copied_only_if_its_retry_is_lost(worker):
    mail.side_effect = OSError
    stage(receipt)
    worker.run()
    worker.fetch()
    assert [sweep_after(60), sweep_after(6)] == [0, 1]


def test_a_task_that_has_failed_for_good_is_shown_and_can_be_sent_by_hand(worker, admin_client):
    mail.side_effect = [LookupError("private"), None]
    staged_id = stage(receipt)
    worker.run()
    assert (sweep_after(60), measure_backlog("default").failed) == (0, 1)
    page = admin_client.get(reverse("admin:django_idempotency_idempotencykey_outbox")).text
    assert ["LookupError" in page, "Given up" in page, "private" in page] == [True, True, False]
    assert [decide_by_hand(staged_id), decide_by_hand(staged_id)] == [True, False]
    sweep_after(0)
    assert not decide_by_hand(staged_id), "it is on its way"
    worker.run()
    assert (mail.call_count, StagedTask.objects.count(), worker.queue.get()) == (2, 0, None)


def decide_by_hand(staged_id, *options):
    _, failure = command("resume", "--task", staged_id, "--reason", "Looked it up.", *options)
    return failure is None


@pytest.mark.parametrize(("ending", "left"), [(None, 0), (OSError, 1)], ids=["succeeds", "retries"])
@pytest.mark.parametrize("is_person_first", [True, False])
def test_a_late_worker_keeps_a_given_up_task_from_being_sent_by_hand(worker, ending, left, is_person_first):
    mail.side_effect = ending
    staged_id = stage(receipt)
    late = worker.fetch()
    assert sweep_after(13 * 60) == 0
    if is_person_first:
        assert decide_by_hand(staged_id)
    worker.run(late)
    assert not decide_by_hand(staged_id)
    assert (send_due("default"), mail.call_count, StagedTask.objects.count()) == ({}, 1, left)


def test_a_late_message_of_a_task_that_a_person_has_marked_as_done_does_not_run(worker, two_days_later):
    staged_id = stage(receipt)
    late = worker.fetch()
    sweep_after(13 * 60)
    assert decide_by_hand(staged_id, "--done")
    worker.run(late)
    assert (mail.call_count, StagedTask.objects.count()) == (0, 0)


def test_a_run_that_an_old_worker_did_not_report_is_replayed(worker):
    stage(receipt)
    send_receipt(worker.fetch().headers["id"])
    assert sweep_after(6) == 1
    worker.run()
    assert (mail.call_count, StagedTask.objects.count()) == (1, 0)


def test_no_copy_is_sent_once_the_record_of_an_unreported_run_may_soon_expire(worker):
    stage(receipt)
    send_receipt(worker.fetch().headers["id"])
    assert (sweep_after(13 * 60), measure_backlog("default").failed) == (0, 1)


def find_fate():
    if sweep_after(2 * 60):
        return "copied"
    if not StagedTask.objects.exists():
        return "done"
    return "shown" if measure_backlog("default").failed else "forgotten"


def retry_and_ignore():
    receipt.retry(throw=False)
    raise Ignore


ENDS_IN_THE_TASK = {
    "success": (lambda: None, "done"),
    "ignored": (Ignore(), "done"),
    "replaced": (lambda: receipt.replace(receipt.app.signature("another")), "done"),
    "failure": (LookupError(), "shown"),
    "refusal that is not recorded": (Declined(), "shown"),
    "soft time limit": (SoftTimeLimitExceeded(), "shown"),
    "no retries left": (lambda: receipt.retry(max_retries=0), "shown"),
    "rejected": (Reject(requeue=False), "shown"),
    "requeued": (Reject(requeue=True), "copied"),
    "retry": (lambda: receipt.retry(), "copied"),  # noqa: PLW0108 - each test has another task
    "retry without a message": (Retry(), "copied"),
    "retry, then ignored": (retry_and_ignore, "copied"),
    "exit": (SystemExit(1), "copied"),
    "interrupted": (KeyboardInterrupt(), "copied"),
}


@pytest.mark.parametrize("end", ENDS_IN_THE_TASK)
def test_a_copy_follows_only_if_the_task_has_not_ended_for_good(worker, end):
    mail.side_effect, fate = ENDS_IN_THE_TASK[end]
    stage(receipt)
    with suppress(KeyboardInterrupt):
        worker.run()
    assert (mail.call_count, find_fate()) == (1, fate)


@pytest.mark.parametrize(
    ("is_revoked", "how", "fate"),
    [(True, None, "done"), (True, "terminated", "done"), (True, "expired", "shown"), (False, "terminated", "copied")],
    ids=["revoked", "revoked while it runs", "expired", "terminated by a shutdown"],
)
def test_a_copy_follows_a_revocation_only_if_nobody_has_asked_for_it(worker, monkeypatch, is_revoked, how, fate):
    request = Mock(id=stage(receipt))
    monkeypatch.setattr(state, "revoked", {request.id} if is_revoked else set())
    task_revoked.send(receipt, request=request, expired=how == "expired", terminated=how == "terminated", signum=None)
    assert find_fate() == fate


@pytest.mark.parametrize(("error", "fate"), [(WorkerLostError, "copied"), (TimeLimitExceeded, "shown")])
def test_a_copy_follows_a_killed_process_unless_its_time_was_over(worker, error, fate):
    task_failure.send(receipt, task_id=stage(receipt), exception=error())
    assert find_fate() == fate


def test_a_task_whose_operation_has_recorded_a_refusal_is_done(worker, no_operations, monkeypatch):
    @once(key="{staged_id}", name=f"tests.{uuid4().hex}")
    @operation("tests.renew")
    def renew(op, *, staged_id):
        return op.finish(mail, status=402)

    stage(declare(monkeypatch, renew))
    worker.run()
    assert (mail.call_count, find_fate()) == (1, "done")


@pytest.fixture
def two_days_later(monkeypatch):
    monkeypatch.setattr(reports, "time", SimpleNamespace(time=lambda: time.time() + 2 * 86_400))


@pytest.mark.parametrize("retries", [0, 1])
def test_a_message_that_arrives_after_its_copy_and_the_retention_does_nothing(worker, two_days_later, retries):
    mail.side_effect = [OSError] * retries + [None, None]
    stage(receipt)
    for _ in range(retries):
        worker.run()
    prefetched = worker.fetch()
    assert sweep_after(2 * 60) == 1
    worker.run()
    IdempotencyKey.objects.all().delete()
    worker.run(prefetched)
    assert mail.call_count == retries + 1


def test_a_message_that_arrives_after_its_task_was_given_up_still_runs(worker, two_days_later):
    stage(receipt)
    sweep_after(48 * 60)
    worker.run()
    assert (mail.call_count, StagedTask.objects.count()) == (1, 0)


@pytest.mark.parametrize("resend_after", [5, 120])
def test_a_task_whose_copies_are_discarded_is_reported_15_minutes_after_it_was_overdue(worker, resend_after):
    receipt.resend_after = timedelta(minutes=resend_after)
    stage(receipt)
    for minutes in (resend_after + 1, 7, 6):
        sweep_after(minutes)
        assert "W073" not in str(find_health_faults("default"))
    sweep_after(2)
    assert "1 sent task" in str(find_health_faults("default"))


def test_an_overdue_task_that_the_check_cannot_import_is_reported(worker):
    stage(receipt)
    StagedTask.objects.update(name="gone", expected_at=timezone.now() - timedelta(hours=1))
    assert "W073" not in str(find_health_faults("default"))
    StagedTask.objects.update(resend_at=F("expected_at"))
    assert "1 sent task" in str(find_health_faults("default"))


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "America/Chicago"])
@pytest.mark.parametrize("is_retry", [False, True])
def test_an_eta_without_a_time_zone_is_in_utc_as_for_celery(worker, settings, zone, is_retry):
    settings.TIME_ZONE = zone
    eta = datetime.now(UTC).replace(tzinfo=None) + timedelta(hours=1)
    mail.side_effect = lambda: receipt.retry(eta=eta)
    stage(receipt if is_retry else receipt.s().set(eta=eta))
    if is_retry:
        worker.run()
    assert [sweep_after(60), sweep_after(6)] == [0, 1]


def test_a_copy_begins_no_second_series_of_retries(worker):
    mail.side_effect = OSError
    stage(receipt)
    assert sweep_after(6) == 1
    worker.run()
    worker.run()
    assert (mail.call_count, StagedTask.objects.count()) == (1, 1)


def assert_no_more_messages(worker):
    receipt.app.send_task("last")
    assert worker.fetch().headers["task"] == "last"


@pytest.mark.wide
@pytest.mark.parametrize("is_copy", [False, True])
@pytest.mark.parametrize("end", ["ignore", "replace", "retry"])
def test_a_message_that_the_task_has_sent_itself_runs(worker, two_days_later, end, is_copy):
    def requeue():
        mail.side_effect = None
        if end == "replace":
            receipt.replace(receipt.s(*receipt.request.args, **receipt.request.kwargs))
        receipt.signature_from_request().apply_async()
        raise Ignore if end == "ignore" else Retry(when=1)

    mail.side_effect = requeue
    stage(receipt)
    if is_copy:
        worker.fetch()
        assert sweep_after(6) == 1
    worker.run()
    worker.run()
    assert (mail.call_count, find_fate()) == (2, "done")


@pytest.mark.wide
@pytest.mark.parametrize("error", [OSError(), StoreUnavailable()], ids=["counted", "uncounted"])
def test_a_message_whose_copy_is_retrying_begins_no_second_series(worker, two_days_later, error):
    mail.side_effect = [error, None]
    stage(receipt.s().set(link=receipt.app.signature("follower")))
    prefetched = worker.fetch()
    assert sweep_after(6) == 1
    worker.run()
    worker.run(prefetched)
    assert mail.call_count == 1
    worker.run()
    assert (mail.call_count, worker.fetch().headers["task"]) == (2, "follower")
    assert_no_more_messages(worker)


@pytest.mark.wide
def test_a_task_whose_copy_has_found_the_key_in_use_gets_another_copy(worker, two_days_later):
    mail.side_effect = [InProgress(), None]
    stage(receipt)
    redelivered = worker.fetch()
    assert sweep_after(6) == 1
    worker.run()
    worker.run(redelivered)
    worker.run()
    assert sweep_after(6) == 1
    worker.run()
    assert (mail.call_count, find_fate()) == (2, "done")


def test_a_message_whose_copy_has_failed_runs_only_if_it_is_sent_by_hand(worker, two_days_later, caplog):
    caplog.set_level("INFO", "django_idempotency")
    mail.side_effect = [LookupError, None]
    staged_id = stage(receipt)
    prefetched = worker.fetch()
    assert sweep_after(6) == 1
    worker.run()
    worker.run(prefetched)
    assert (mail.call_count, find_fate()) == (1, "shown")
    assert f"{staged_id} is dropped" in caplog.text
    assert decide_by_hand(staged_id)
    sweep_after(0)
    worker.run()
    assert (mail.call_count, find_fate()) == (2, "done")


@pytest.mark.wide
def test_a_rejected_message_that_comes_back_from_the_dead_letters_runs(worker, two_days_later):
    mail.side_effect = [Reject(requeue=False), None]
    stage(receipt)
    message = worker.fetch()
    worker.run(message)
    worker.run(message)
    assert (mail.call_count, find_fate()) == (2, "done")


def test_the_retry_of_a_copy_runs(worker):
    mail.side_effect = [OSError, None]
    stage(receipt)
    worker.fetch()
    sweep_after(6)
    worker.run()
    worker.run()
    assert (mail.call_count, StagedTask.objects.count()) == (2, 0)


def test_a_task_that_its_hard_time_limit_has_killed_is_given_up(start, broker):
    now = timezone.now()
    row = StagedTask.objects.create(id=uuid4(), staged_at=now, due_at=now, expected_at=now, resend_at=now)
    broker.send("tests.hanging", task_id=str(row.pk))
    start("worker")
    eventually(StagedTask.objects.filter(resend_at=None, last_error="TimeLimitExceeded").exists, "it is given up")
