"""The payout run of the example, and an accountant who submits it again and again."""

from dataclasses import dataclass
from datetime import timedelta
from uuid import uuid4

from django.db.models import F
from django.http import HttpResponse
from django.urls import include

from django_idempotency import IdempotencyError
from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.outbox.sending_staged import send_due
from example_project.payouts import jobs, operations
from example_project.payouts.models import Attempt, Payee, Payment, Payout

from .back_office import Reopened
from .banks import Processor
from .shop import Shop, add_in_the_admin
from .visit import CannotTryAgain, LeftOpen, MovedTwice, Visit, log_in

RUN = "royalties-2027-01"
AMOUNTS = (1000, 2000, 3000)
"""One for each payee, so that the bank's ledger shows who was paid."""
ACCOUNTS = ("good", "good", "declined", "slow")


def run_task(**arguments):
    try:
        return HttpResponse(status=operations.pay_out(**arguments).status)
    except IdempotencyError as error:
        return HttpResponse(status=error.status)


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
        amounts = self.list_amounts() + [transfer["amount"] for transfer in self.bank.list_open()]
        if len(amounts) > len(set(amounts)):
            raise MovedTwice(amounts)
        if Payout.objects.with_status().filter(amount__in=self.transfers).exclude(status="paid"):
            raise Reopened(self.transfers)

    def ask_again(self):
        self.press(str(uuid4()), "retry")

    def begin_a_debit(self):
        Payee.objects.update(account="slow")
        self.reload()

    def book_transfer(self):
        """Staff pay one payee by hand, if the admin accepts its payment."""
        payout = Payout.objects.filter(payee=self.back_office.random.choice(self.order)).first()
        if payout and add_in_the_admin(Payment, payout=payout.pk):
            self.transfers.append(payout.amount)

    def check_the_end(self):
        """Once all is quiet, the run agrees with the bank. With good accounts, everybody is paid."""
        self.calm_down()
        self.calm_down()  # The jobs may have sent a task whose transfer is pending.
        self.compare_with_the_bank()
        Payee.objects.update(account="good")
        self.press(str(uuid4()), "create")
        self.press(str(uuid4()), "retry")
        self.calm_down()
        if sorted(self.list_amounts()) != list(AMOUNTS):
            raise CannotTryAgain(self.list_amounts())
        self.compare_with_the_bank()
        self.back_office.save_stale_rows()
        self.press(str(uuid4()), "retry")
        self.calm_down()
        self.compare_with_the_bank()

    def compare_with_the_bank(self):
        payouts = self.browser.get(f"/runs/{RUN}/").json().get("payouts", [])
        if any(each["status"] in ("waiting", "paying") for each in payouts):
            raise LeftOpen(payouts)
        assert [each["amount"] for each in payouts if each["status"] == "paid"] == sorted(self.list_amounts())
        assert jobs.find_unsettled_payouts(timedelta(0)).count() == len(payouts) - len(self.list_amounts())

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
        attempt = self.random.randint(1, Attempt.objects.filter(payout=payout).count())
        return lambda: run_task(payout=str(payout.pk), attempt=attempt)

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

    def receive(self, seed):
        return Accountant(self, seed)

    def place_order(self, owner):
        return [Payee.objects.create(account="good") for _ in AMOUNTS]

    def list_models(self):
        return Payout._meta.app_config.get_models()

    def list_rows(self, payees):
        return list(Payout.objects.all())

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
        jobs.settle_payouts()

    def let_time_pass(self, duration):
        if duration > timedelta(days=1):  # the example's retention
            IdempotencyKey.objects.filter(state="sealed").delete()


def payout_run(project):
    project.settings.BANK_URL = f"http://{project.processor.address}"
    project.serve(include("example_project.payouts.urls"), "")
    return PayoutDesk(Processor(project.processor))


RECIPES = [payout_run]
FAILING = []
PLAYED = set()
