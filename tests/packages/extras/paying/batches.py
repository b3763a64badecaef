"""The payout run of the guide, and an accountant who submits it again and again."""

from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any
from unittest.mock import patch
from uuid import uuid4

from celery import current_app
from django.db.models import F
from django.http import HttpResponse
from django.urls import include

from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.outbox.sending import send_due
from example_project.payouts import models
from example_project.payouts.models import Payee, Payout

from .processors import Processor
from .shop import Shop
from .storefront import run_task
from .visit import CannotTryAgain, LeftOpen, MovedTwice, Visit, log_in

GUIDE = "docs/how-to/batches.md"
RUN = "royalties-2027-01"
AMOUNTS = (1000, 2000, 3000)
"""One for each payee, so that the bank's ledger shows who was paid."""
ACCOUNTS = ("good", "good", "declined", "slow")


class Accountant(Visit):
    def __init__(self, shop, seed):
        super().__init__(shop, seed, log_in("accountant", is_staff=True))
        for payee in self.order:
            self.change_an_account(payee)

    def list_actions(self):
        return {
            self.go_back: 1,
            self.submit_in_two_tabs: 1,
            self.kill_a_request: 2,
            self.change_an_account: 3,
            self.deliver_again: 2,
            self.deliver_days_later: 2,
            self.deliver_to_two_workers: 1,
            self.kill_a_task: 2,
        }

    def check_ledger(self):
        amounts = self.bank.list_amounts() + [transfer["amount"] for transfer in self.bank.list_open()]
        if len(amounts) > len(set(amounts)):
            raise MovedTwice(amounts)

    def check_the_end(self):
        """Once all is quiet, the run agrees with the bank. With good accounts, everybody is paid."""
        self.calm_down()
        self.calm_down()  # The jobs may have sent a task whose transfer is pending.
        self.compare_with_the_bank()
        Payee.objects.update(account="good")
        self.press(str(uuid4()), "create")
        self.press(str(uuid4()), "retry")
        self.calm_down()
        if self.list_paid_amounts() != list(AMOUNTS):
            raise CannotTryAgain(self.bank.list_amounts())
        self.compare_with_the_bank()

    def list_paid_amounts(self):
        """Return what the bank or staff have paid. If both have, staff must have heard of it."""
        amounts = self.bank.list_amounts()
        marked = self.back_office.marked
        if marked and marked.amount in amounts:
            self.back_office.check_that_staff_were_told()
        elif marked:
            amounts.append(marked.amount)
        return sorted(amounts)

    def compare_with_the_bank(self):
        self.back_office.check_the_mark()
        payouts = self.browser.get(f"/runs/{RUN}/").json().get("payouts", [])
        if any(each["status"] in ("waiting", "sending") for each in payouts):
            raise LeftOpen(payouts)
        assert [each["amount"] for each in payouts if each["status"] == "paid"] == self.list_paid_amounts()
        unsettled = self.shop.app.jobs.find_unsettled_payouts(timedelta(0))
        assert unsettled.count() == len(payouts) - len(self.list_paid_amounts())

    def choose_view(self):
        return self.random.choice(["create", "retry", "retry"]) if Payout.objects.exists() else "create"

    def fill_in_form(self):
        self.sent.append((str(uuid4()), self.choose_view()))
        return self.sent[-1]

    def reload(self):
        if not self.sent and self.random.random() < 0.3:  # Only the first request can be killed while it saves the run.
            self.kill_a_request()
        self.press(*self.fill_in_form())

    def open_with_a_race(self):
        _, view = self.fill_in_form()
        self.press_in_two_tabs(view)

    def go_back(self):
        self.press(*self.random.choice(self.sent))

    def submit_in_two_tabs(self):
        self.press_in_two_tabs(self.choose_view())

    def kill_a_request(self):
        form = self.fill_in_form()
        self.kill(lambda: self.shop.press(self.browser, self.order, *form))

    def change_an_account(self, payee=None):
        payee = payee or self.random.choice(self.order)
        payee.account = self.random.choice(ACCOUNTS)
        payee.save()

    def choose_delivery(self):
        """Return a function that runs any of the tasks that were ever staged."""
        payout = Payout.objects.filter(payee=self.random.choice(self.order)).first()
        if payout is None:
            return HttpResponse
        attempt = self.random.randint(1, payout.attempt)
        function = type(self.shop.app.operations.pay_out).run
        return lambda: run_task(function, payout=str(payout.pk), attempt=attempt)

    def deliver_again(self):
        self.see(self.choose_delivery()())

    def deliver_days_later(self):
        self.wait_for_days()
        self.deliver_again()

    def deliver_to_two_workers(self):
        self.race(self.choose_delivery())

    def kill_a_task(self):
        self.kill(self.choose_delivery())


@dataclass
class PayoutDesk(Shop):
    """Its "order" is the list of payees. Tasks are eager, so a request that is killed may be in one of them."""

    app: Any = None
    warning_of_stale_saves: tuple = (GUIDE, "Do not call `save()` on an existing payout")
    warning_of_marks: tuple = (GUIDE, 'Pay by hand only a payout that is "failed".')

    def receive(self, seed):
        return Accountant(self, seed)

    def place_order(self, owner):
        return [Payee.objects.create(account="good") for _ in AMOUNTS]

    def select_payables(self, payees):
        return Payout.objects.filter(status="failed").order_by("amount")

    def press(self, browser, payees, key, view):
        if view == "retry":
            return browser.post(f"/runs/{RUN}/retry/", headers={"Idempotency-Key": key})
        payouts = [{"payee": payee.pk, "amount": amount} for payee, amount in zip(payees, AMOUNTS, strict=True)]
        return browser.post(
            "/runs/", {"name": RUN, "payouts": payouts}, "application/json", headers={"Idempotency-Key": key}
        )

    def run_jobs(self):
        StagedTask.objects.update(due_at=F("due_at") - timedelta(hours=1))
        send_due("default")
        self.app.jobs.settle_payouts()

    def let_time_pass(self, duration):
        if duration > timedelta(days=1):  # the example's retention
            IdempotencyKey.objects.filter(state="sealed").delete()


def payout_run(project):
    bank = project.processor
    pay = bank.pay  # It knows a payee's account as a token.
    project.monkeypatch.setattr(bank, "pay", lambda key, asked: pay(key, {**asked, "token": asked["account"]}))
    project.settings.BANK_URL, project.settings.BANK_KEY = f"http://{bank.address}", "secret"
    current_app.tasks.pop("shop.operations.pay_out", None)  # Celery would keep the task of an earlier test.
    project.add("models", models)
    # Celery declares a shared task again in each app that a later test makes, and warns of two with one name.
    with patch("celery.shared_task", partial(current_app.task, shared=False, lazy=False)):
        for name in ("operations", "views", "urls", "jobs"):
            project.paste(name, project.find_block(GUIDE, f"# shop/{name}.py"))
    project.serve(include(project.app.urls), "")
    return PayoutDesk(Processor(bank), app=project.app)


RECIPES = [payout_run]
FAILING = []
PLAYED = {(GUIDE, "shop.pay_out")}
