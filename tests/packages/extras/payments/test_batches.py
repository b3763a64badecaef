"""The example's payout run. PAYEES=3000 and ``-s`` measure a large run."""

import os
import time
from datetime import timedelta
from uuid import uuid4

import pytest
from celery import current_app
from django.db import connection

from django_idempotency import failpoints
from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.operations import NotExecuted
from django_idempotency.outbox import staging
from django_idempotency.testing import recover_operations
from example_project.payouts import jobs, operations, tasks
from example_project.payouts.models import Attempt, Payee, Payment, Payout, Run

from .paying.batches import RUN, payout_run
from .paying.shop import add_in_the_admin
from .paying.visit import log_in

pytestmark = pytest.mark.full


class Desk:
    def __init__(self, project):
        self.bank = payout_run(project).bank.server
        self.browser = log_in("accountant", is_staff=True)

    def post(self, url, body=None, key=None):
        return self.browser.post(url, body, "application/json", headers={"Idempotency-Key": key or str(uuid4())})

    def submit(self, payees, key=None):
        return self.post("/runs/", {"name": RUN, "payouts": [{"payee": each, "amount": 2000} for each in payees]}, key)

    def retry(self):
        return self.post(f"/runs/{RUN}/retry/")

    def read_statuses(self):
        return [each["status"] for each in self.browser.get(f"/runs/{RUN}/").json()["payouts"]]

    def list_paid_accounts(self):
        return sorted(transfer["account"] for transfer in self.bank.list_charges())


@pytest.fixture
def desk(project):
    return Desk(project)


def add_payees(*accounts):
    return [Payee.objects.create(account=account).pk for account in accounts]


def test_a_closed_account_fails_only_its_payout_and_is_paid_after_a_correction(desk):
    assert desk.submit(add_payees("ann", "declined", "cy")).status_code == 202
    assert desk.read_statuses() == ["paid", "failed", "paid"]
    Payee.objects.filter(account="declined").update(account="bo")
    assert desk.retry().status_code == 202
    assert desk.read_statuses() == ["paid"] * 3
    assert desk.list_paid_accounts() == ["ann", "bo", "cy"]
    assert not StagedTask.objects.exists()


def test_a_run_that_is_submitted_under_a_new_key_pays_nobody_again(desk):
    payees, key = add_payees("ann"), str(uuid4())
    assert [desk.submit(payees, each).status_code for each in (key, key, None)] == [202, 202, 409]
    assert desk.list_paid_accounts() == ["ann"]


def test_a_task_that_comes_again_after_its_key_has_expired_sends_nothing(desk):
    desk.submit(add_payees("ann", "declined"))
    IdempotencyKey.objects.all().delete()
    Attempt.objects.create(payout=Payout.objects.get(payment=None), number=2)
    for payout in Payout.objects.all():
        tasks.pay_out.delay(payout=str(payout.pk), attempt=1).get()
    assert len(desk.bank.keys_sent) == 2
    assert desk.read_statuses() == ["paid", "waiting"]


def test_a_lost_answer_holds_up_no_other_payout_and_is_not_tried_again(desk):
    desk.bank.faults = ["lost answer"]
    desk.submit(add_payees("ann", "bo"))
    desk.retry()
    assert sorted(desk.read_statuses()) == ["paid", "paying"]
    recover_operations()
    assert desk.read_statuses() == ["paid", "paid"]
    assert desk.list_paid_accounts() == ["ann", "bo"]


def test_a_payout_fails_only_after_twelve_hours_of_429(desk):
    desk.bank.faults = [429] * 10
    desk.submit(add_payees("ann"))
    with pytest.raises(NotExecuted):
        recover_operations(after=timedelta(hours=11))
    assert desk.read_statuses() == ["paying"]
    recover_operations(after=timedelta(hours=2))
    assert desk.read_statuses() == ["failed"]


@pytest.mark.parametrize("status", ["paid", "failed"])
def test_staff_see_a_pending_transfer_until_the_job_settles_it(desk, status):
    desk.submit(add_payees("slow"))
    jobs.settle_payouts()
    assert jobs.find_unsettled_payouts(timedelta(0)).get().status == "paying"
    assert not jobs.find_unsettled_payouts().exists()
    desk.bank.payments[0]["status"] = status
    jobs.settle_payouts()
    assert desk.read_statuses() == [status]


@pytest.mark.parametrize(("account", "status"), [("ann", "paid"), ("slow", "paying"), ("declined", "failed")])
def test_a_transfer_that_can_move_money_is_logged_and_restored_if_its_payment_was_deleted(
    desk, caplog, account, status
):
    desk.bank.faults = ["lost answer"]
    desk.submit(add_payees(account))
    Payment.objects.all().delete()
    recover_operations()
    assert (desk.read_statuses(), caplog.text.count("has no payment")) == ([status], status != "failed")


def retry_without_a_worker(desk, monkeypatch):
    """Return the arguments of the task that waits for a worker."""
    with monkeypatch.context() as patch:
        patch.setattr(staging, "send_committed", lambda *_: None)
        desk.retry()
    StagedTask.objects.all().delete()
    return {"payout": str(Payout.objects.get().pk), "attempt": 2}


@pytest.fixture
def pending_transfer(desk, monkeypatch):
    """The worker has died just after storing the bank's "pending". The payee's account is good by now."""
    with monkeypatch.context() as patch:
        patch.setattr(staging, "send_committed", lambda *_: None)
        desk.submit(add_payees("slow"))
    StagedTask.objects.all().delete()
    failpoints.arm("after_call_stored/transfer:raise")
    with pytest.raises(OutcomeUnknown):
        operations.pay_out(payout=str(Payout.objects.get().pk), attempt=1)
    failpoints.arm("")
    Payee.objects.update(account="ann")
    return desk.bank.payments[0]


def test_a_retry_pays_although_the_sweeper_first_finishes_the_failed_attempt(
    desk, pending_transfer, monkeypatch, caplog
):
    pending_transfer["status"] = "failed"
    jobs.settle_payouts()
    arguments = retry_without_a_worker(desk, monkeypatch)
    recover_operations()
    tasks.pay_out.delay(**arguments).get()
    assert (desk.read_statuses(), desk.list_paid_accounts()) == (["paid"], ["ann"])
    assert "has no payment" not in caplog.text


@pytest.mark.parametrize(("status", "account"), [("failed", "ann"), ("paid", "slow")])
def test_a_payout_whose_task_has_met_a_restored_payment_is_paid_once(
    desk, pending_transfer, monkeypatch, status, account
):
    Payment.objects.all().delete()
    arguments = retry_without_a_worker(desk, monkeypatch)
    recover_operations()
    tasks.pay_out.delay(**arguments).get()
    assert (desk.read_statuses(), len(desk.bank.keys_sent)) == (["paying"], 1)
    pending_transfer["status"] = status
    jobs.settle_payouts()
    desk.retry()
    assert (desk.read_statuses(), desk.list_paid_accounts()) == (["paid"], [account])


def test_a_stale_save_does_not_let_a_retry_pay_again(desk):
    desk.submit(add_payees("declined"))
    stale = Payout.objects.get()
    Payee.objects.update(account="ann")
    desk.retry()
    stale.save()
    IdempotencyKey.objects.all().delete()
    desk.bank.by_key.clear()
    desk.retry()
    assert (desk.read_statuses(), desk.list_paid_accounts()) == (["paid"], ["ann"])


def test_staff_cannot_book_a_payout_whose_transfer_is_pending(desk):
    desk.submit(add_payees("slow"))
    assert not add_in_the_admin(Payment, payout=Payout.objects.get().pk)
    assert desk.read_statuses() == ["paying"]


def test_a_transfer_that_the_job_settles_before_the_sweeper_logs_no_change(desk, caplog):
    desk.bank.faults = ["lost answer"]
    desk.submit(add_payees("ann"))
    jobs.settle_payouts()
    recover_operations()
    assert (desk.read_statuses(), caplog.text.count("has no payment")) == (["paid"], 0)


def test_a_retry_does_not_send_a_failed_payout_that_staff_have_booked(desk):
    desk.submit(add_payees("declined"))
    assert add_in_the_admin(Payment, payout=Payout.objects.get().pk)
    desk.retry()
    assert (desk.read_statuses(), len(desk.bank.keys_sent)) == (["paid"], 1)


def test_a_retry_replaces_a_task_that_is_lost(desk, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(staging, "send_committed", lambda *_: None)
        desk.submit(add_payees("ann"))
    StagedTask.objects.all().delete()
    assert desk.read_statuses() == ["waiting"]
    desk.retry()
    assert desk.read_statuses() == ["paid"]


def test_a_repeated_or_unknown_payee_refuses_the_whole_run(desk):
    (payee,) = add_payees("ann")
    assert [desk.submit([payee, other]).status_code for other in (payee, payee + 1)] == [400, 400]
    assert not Run.objects.exists()


def test_only_staff_can_start_read_or_retry_a_run(desk):
    desk.browser = log_in("stranger")
    responses = [desk.submit(add_payees("ann")), desk.browser.get(f"/runs/{RUN}/"), desk.retry()]
    assert [response.status_code for response in responses] == [403] * 3


@pytest.mark.skipif(connection.vendor == "sqlite", reason="A thread sends the tasks, and SQLite has one writer")
def test_a_run_queues_one_message_for_each_payee(desk, settings, monkeypatch):
    count = int(os.environ.get("PAYEES", "3"))
    payees = add_payees(*["good"] * count)
    # Not by Django's settings: a value that an earlier test has restored on the app would hide them.
    monkeypatch.setitem(current_app.conf, "CELERY_TASK_ALWAYS_EAGER", False)
    with current_app.connection_for_read() as broker, broker.SimpleQueue(settings.CELERY_TASK_DEFAULT_QUEUE) as queue:
        queue.clear()
        began = time.monotonic()
        assert desk.submit(payees).status_code == 202
        print(f"POST: {time.monotonic() - began:.1f} s")
        messages = [queue.get(timeout=30) for _ in payees]
        print(f"all are queued: {time.monotonic() - began:.1f} s")
        for message in messages:
            message.ack()
    assert desk.read_statuses() == ["waiting"] * count
    began = time.monotonic()
    for message in messages:
        tasks.pay_out.apply(kwargs=message.payload[1], task_id=message.headers["id"]).get()
    print(f"tasks: {time.monotonic() - began:.1f} s")
    began = time.monotonic()
    size = len(desk.browser.get(f"/runs/{RUN}/").content)
    print(f"GET: {time.monotonic() - began:.2f} s, {size} bytes")
    assert desk.read_statuses() == ["paid"] * count
    assert len(desk.list_paid_accounts()) == count
