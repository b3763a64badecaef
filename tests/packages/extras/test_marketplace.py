"""The example's marketplace: purchases that wait, refunds, disputes and the periodic job. No event arrives unasked."""

import os
import subprocess
import sys
from datetime import timedelta
from functools import partial
from uuid import uuid4

import pytest
from django.core import mail
from django.db.models import F

from django_idempotency.operations import Happened
from django_idempotency.recovery import answer_call
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.storage.ages import claims_in_flight, needs_review
from django_idempotency.testing import recover_operations
from django_idempotency.testing.operations import let_time_pass
from example_project.marketplace.models import Order, Payment, Refund
from example_project.marketplace.tasks import check_payments
from tests.support.payments.card_payments import record
from tests.support.repository.releases import RELEASES, ROOT

from .released_marketplace import use_operations_of
from .stripe_stand_in import error

pytestmark = pytest.mark.full


@pytest.fixture
def market(shop, settings, caplog):
    settings.STRIPE_API_KEY = "sk_test_none"
    return Market(shop, caplog)


class Market:
    def __init__(self, shop, caplog):
        self.shop, self.stripe, self.caplog = shop, shop.stripe, caplog
        shop.webhook_url = "/marketplace/events/"
        shop.user.is_staff, shop.user.email = True, "ann@example.com"
        shop.user.save()

    def post(self, path, **body):
        self.request = f"/marketplace/{path}", body, str(uuid4())
        return self.retry()

    def retry(self):
        url, body, key = self.request
        return self.shop.browser.post(url, body, "application/json", headers={"Idempotency-Key": key})

    def pay(self, token):
        return self.post("payments/", amount=5000, token=token)

    def pay_order(self, token):
        order, _ = Order.objects.get_or_create(owner=self.shop.user, amount=5000)
        return self.post(f"orders/{order.pk}/pay/", token=token)

    def buy(self, token):
        return self.post("purchases/", amount=5000, token=token, seller="acct_open")

    def buy_and_find_it_processing(self):
        """A purchase excludes debits, but a look-up after a 500 can find any payment while it is processing."""
        self.stripe.faults["payment_intent"] = ["saved 500"]
        assert self.buy("3ds").status_code == 503
        self.stripe.advance(self.intent, "processing")
        self.sweep()

    def refund(self, amount=1000, **body):
        return self.post(f"payments/{Payment.objects.get().pk}/refunds/", amount=amount, **body)

    def read_refunds(self):
        return self.shop.browser.get(f"/marketplace/payments/{Payment.objects.get().pk}/refunds/")

    @property
    def intent(self):
        (intent,) = self.stripe.all("payment_intent")
        return intent

    def count(self, kind):
        return len(self.stripe.all(kind))

    def sweep(self, after=timedelta(minutes=5)):
        let_time_pass("default", after)
        list(sweep("default", limit=10))

    def deliver(self):
        self.shop.deliver(self.stripe.take_events())

    def run_job(self, **later):
        """Run the periodic job so much later, and return what it has logged."""
        time = timedelta(**later)
        Payment.objects.update(created_at=F("created_at") - time, refunding_since=F("refunding_since") - time)
        Refund.objects.update(created_at=F("created_at") - time)
        self.caplog.clear()
        check_payments()
        return self.read_log()

    def read_log(self):
        return [each.getMessage() for each in self.caplog.records if each.name.startswith("example_project")]


@pytest.mark.parametrize("route", [Market.pay, Market.pay_order])
@pytest.mark.parametrize(
    ("token", "status"), [("card", 201), ("3ds", 202), ("app", 202), ("sepa", 202), ("declined", 402)]
)
def test_only_a_payment_that_has_succeeded_gets_201(market, route, token, status):
    assert (route(market, token).status_code, market.retry().status_code) == (status, status)


@pytest.mark.parametrize(("token", "errors"), [("card", 1), ("declined", 0)])
def test_an_order_that_staff_have_marked_as_paid_stays_so_and_a_charge_for_it_is_logged(market, token, errors):
    market.stripe.faults["payment_intent"] = ["lost answer"]
    assert market.pay_order(token).status_code == 503
    Order.objects.update(status="paid", charge="cash")
    market.sweep()
    market.deliver()
    assert Order.objects.values_list("status", "charge").get() == ("paid", "cash")
    assert [Payment.objects.get().pk in message for message in market.read_log()] == [True] * errors


@pytest.mark.parametrize("route", [Market.pay, Market.pay_order])
@pytest.mark.parametrize("learn", [Market.deliver, Market.run_job, partial(Market.run_job, days=3)])
def test_a_debit_that_fails_is_logged_once(market, route, learn):
    route(market, "sepa")
    market.stripe.advance(market.intent, "payment_failed")
    learn(market)
    (message,) = market.read_log()
    assert f"{Payment.objects.get()} has failed" in message
    assert market.run_job(days=3) == []


# Purchases


def test_a_purchase_that_gets_402_cannot_be_approved_in_an_app(market):
    response = market.buy("app")
    assert (response.status_code, response.json()["code"]) == (402, "authentication_required")
    assert (market.intent["status"], market.stripe.list_approvals()) == ("canceled", [])


@pytest.mark.parametrize("is_early", [True, False], ids=["before the intent is read", "before it is canceled"])
def test_a_purchase_goes_on_if_the_buyer_approves_it_before_the_cancellation(market, monkeypatch, is_early):
    post = market.stripe.post

    def approve_and_post(kind, *arguments):
        if kind == "cancel":
            market.stripe.advance(market.intent, "succeeded")
        response = post(kind, *arguments)
        if kind == "payment_intent" and is_early:
            market.stripe.advance(market.intent, "succeeded")
        return response

    monkeypatch.setattr(market.stripe, "post", approve_and_post)
    assert market.buy("app").status_code == 201
    assert (market.count("charge"), market.count("transfer"), len(mail.outbox)) == (1, 1, 1)


@pytest.mark.parametrize("fault", [error(429), error(400), "lost request", "lost answer", "saved 500"], ids=str)
def test_a_purchase_gets_402_only_after_stripe_has_confirmed_the_cancellation(market, fault):
    market.stripe.faults["cancel"] = [fault]
    assert market.buy("app").status_code == 503
    market.sweep()
    assert (market.retry().status_code, market.intent["status"]) == (402, "canceled")


@pytest.mark.parametrize(("end", "status", "transfers"), [("succeeded", 201, 1), ("payment_failed", 402, 0)])
def test_a_purchase_that_is_processing_ends_as_its_payment_does(market, end, status, transfers):
    market.buy_and_find_it_processing()
    market.sweep(after=timedelta(days=3))
    assert (claims_in_flight("default").count(), market.count("transfer")) == (1, 0)
    market.stripe.advance(market.intent, end)
    market.sweep(after=timedelta(days=1))
    assert not claims_in_flight("default").exists()
    assert (market.retry().status_code, market.count("transfer")) == (status, transfers)


def test_a_purchase_that_stays_processing_is_logged_and_needs_review(market):
    market.buy_and_find_it_processing()
    market.sweep(after=timedelta(days=22))
    assert claims_in_flight("default").filter(needs_review()).exists()
    assert "processing" in market.run_job(days=22)[0]


# Refunds


def test_a_reload_after_a_lost_answer_of_stripe_makes_no_second_refund(market):
    market.pay("card")
    market.stripe.faults["refund"] = ["lost answer"]
    assert [market.refund().status_code, market.refund().status_code] == [503, 409]
    assert [answer.status for answer in recover_operations()] == [202]
    assert (market.count("refund"), Refund.objects.count()) == (1, 1)


def test_a_reload_without_seen_is_a_second_refund_once_an_event_has_finished_the_first(market):
    """The limit that the docstring of the operation states."""
    market.pay("card")
    market.stripe.faults["refund"] = ["lost answer"]
    assert market.refund().status_code == 503
    market.deliver()
    assert (market.refund().status_code, market.count("refund")) == (202, 2)


@pytest.mark.parametrize("finish", [Market.deliver, Market.sweep])
def test_a_form_that_was_shown_before_a_refund_ended_gets_409_and_a_new_form_refunds(market, finish):
    market.pay("card")
    market.stripe.faults["refund"] = ["lost answer"]
    assert market.refund(seen=0).status_code == 503
    assert market.read_refunds().json() == {"refunds": [], "seen": 0}
    finish(market)
    assert (market.retry().status_code, market.refund(seen=0).status_code, market.count("refund")) == (202, 409, 1)
    page = market.read_refunds().json()
    assert page["refunds"] == [{"id": Refund.objects.get().pk, "amount": 1000, "status": "pending"}]
    assert (market.refund(seen=page["seen"]).status_code, market.count("refund")) == (202, 2)


def test_only_staff_can_list_the_refunds_of_a_payment(market):
    market.pay("card")
    market.shop.user.is_staff = False
    market.shop.user.save()
    assert market.read_refunds().status_code == 403


def test_a_refund_that_got_403_is_not_sent_again_after_a_person_has_decided_that_it_failed(market):
    market.pay("card")
    market.stripe.faults["refund"] = [error(403)]
    assert market.refund(seen=0).status_code == 503
    answer_call(record().steps[-1]["key"], Happened(None, declined=True))
    market.stripe.create_refund({"payment_intent": market.intent["id"], "amount": 1000})
    market.sweep(after=timedelta(hours=1))
    assert (market.retry().status_code, market.count("refund")) == (402, 1)


def test_two_refunds_that_are_meant_both_work_also_after_a_refusal(market):
    market.pay("card")
    assert [market.refund(amount).status_code for amount in (1000, 5000, 1000)] == [202, 402, 202]
    assert market.count("refund") == 2


@pytest.mark.parametrize(("state", "status"), [("succeeded", 201), ("requires_action", 202), ("failed", 402)])
def test_the_status_of_a_refund_says_whether_the_money_has_moved(market, state, status):
    market.pay("card")
    market.stripe.faults["refund"] = ["saved 500"]
    market.refund()
    market.stripe.change(*market.stripe.all("refund"), "updated", status=state)
    assert [answer.status for answer in recover_operations()] == [status]
    assert Payment.objects.get().refunding_since is None


def test_a_refund_can_be_tried_again_after_a_person_has_decided_that_its_call_failed(market):
    market.pay("card")
    market.stripe.faults["refund"] = ["lost request"]
    market.refund()
    answer_call(record().steps[-1]["key"], Happened(None, declined=True))
    assert (market.retry().status_code, market.refund().status_code, market.count("refund")) == (402, 202, 1)


def test_a_dispute_is_logged_once_and_its_events_are_accepted(market):
    market.pay("card")
    dispute = market.stripe.dispute(market.intent)
    market.stripe.change(dispute, "closed")
    market.stripe.dispute({"id": "pi_of_another_shop", "amount": 70, "latest_charge": "ch_1"})
    market.deliver()
    (message,) = market.read_log()
    assert dispute["id"] in message


# Operations that are in flight at a deployment


@pytest.mark.parametrize("fault", ["lost request", "lost answer"])
def test_a_refund_that_0_8_0_has_begun_finishes_and_counts_for_seen(market, fault):
    market.pay("card")
    market.stripe.faults["refund"] = [fault]
    with use_operations_of(RELEASES["0.8.0"], market.stripe):
        assert market.refund().status_code == 503
    assert market.refund(seen=0).status_code == 409
    assert [answer.status for answer in recover_operations()] == [202]
    assert [market.refund(seen=seen).status_code for seen in (0, 1)] == [409, 202]
    assert market.count("refund") == 2


@pytest.mark.parametrize("route", [Market.pay, Market.pay_order, Market.buy])
def test_a_payment_that_0_8_0_has_begun_finishes(market, route):
    market.stripe.faults["payment_intent"] = ["lost answer"]
    with use_operations_of(RELEASES["0.8.0"], market.stripe):
        assert route(market, "card").status_code == 503
    assert [answer.status for answer in recover_operations()] == [201]
    assert (market.count("charge"), Payment.objects.get().status, market.read_log()) == (1, "succeeded", [])
    assert not Order.objects.exclude(status="paid").exists()


@pytest.mark.parametrize("fault", ["lost request", "lost answer"])
def test_a_refund_that_0_7_0_has_begun_finishes_and_leaves_the_guard_of_another_refund(market, fault):
    market.pay("card")
    market.stripe.faults["refund"] = [fault, "lost request"]
    with use_operations_of(RELEASES["0.7.0"], market.stripe):
        assert market.refund().status_code == 503
    first = market.request
    assert market.refund(700).status_code == 503
    let_time_pass("default", timedelta(minutes=2))
    market.request = first
    assert (market.retry().status_code, market.refund(700).status_code, market.count("refund")) == (202, 409, 1)


@pytest.mark.parametrize(
    ("token", "call", "status"),
    [("card", "payment_intent", 201), ("card", "transfer", 201), ("app", "payment_intent", 402)],
)
def test_a_purchase_that_0_7_0_has_begun_finishes(market, token, call, status):
    market.stripe.faults[call] = ["lost answer"]
    with use_operations_of(RELEASES["0.7.0"], market.stripe):
        assert market.buy(token).status_code == 503
    assert [answer.status for answer in recover_operations()] == [status]
    assert (market.intent["status"], market.count("transfer")) == (
        ("succeeded", 1) if status == 201 else ("canceled", 0)
    )


def test_a_purchase_that_0_7_0_has_found_processing_finishes(market):
    with use_operations_of(RELEASES["0.7.0"], market.stripe):
        market.buy_and_find_it_processing()
    assert Payment.objects.get().status == "processing"
    market.stripe.advance(market.intent, "succeeded")
    assert ([answer.status for answer in recover_operations()], market.count("transfer")) == ([201], 1)


# The periodic job


@pytest.mark.parametrize("route", [Market.pay, Market.pay_order])
@pytest.mark.parametrize("token", ["3ds", "app", "sepa"])
def test_the_job_records_a_success_whose_event_is_lost_with_one_receipt(market, route, token):
    route(market, token)
    market.stripe.advance(market.intent, "succeeded")
    assert market.run_job() + market.run_job() == []
    assert (Payment.objects.get().status, len(mail.outbox)) == ("succeeded", 1)
    assert not Order.objects.exclude(status="paid").exists()


@pytest.mark.parametrize(("token", "has_failed"), [("3ds", False), ("app", False), ("3ds", True), ("sepa", True)])
def test_the_job_cancels_a_left_payment_after_a_day_and_reopens_its_order(market, token, has_failed):
    market.pay_order(token)
    if has_failed:
        market.stripe.advance(market.intent, "payment_failed")
    errors = 1 if token == "sepa" else 0  # Its customer believes that it is paid.
    assert (len(market.run_job(hours=23)), Order.objects.get().status) == (errors, "paying")
    assert "cancel" not in market.stripe.posts
    assert (market.run_job(hours=2), Order.objects.get().status, market.intent["status"]) == ([], "open", "canceled")


def test_the_job_records_a_failed_payment_that_was_paid_with_its_secret(market):
    market.pay("3ds")
    market.stripe.advance(market.intent, "payment_failed")
    market.deliver()
    market.stripe.confirm(market.intent, "card")
    market.run_job()
    assert Payment.objects.get().status == "succeeded"


def test_the_job_does_not_reopen_an_order_when_it_cancels_an_earlier_payment(market):
    market.pay_order("declined")
    market.pay_order("sepa")
    assert (market.run_job(days=3), Order.objects.get().status) == ([], "paying")
    assert [intent["status"] for intent in market.stripe.all("payment_intent")] == ["canceled", "processing"]


def test_the_job_goes_on_after_a_payment_and_a_list_that_it_cannot_read(market):
    market.pay("card")
    market.refund()
    market.stripe.change(*market.stripe.all("refund"), "updated", status="succeeded")
    market.pay("3ds")
    market.pay("3ds")
    market.stripe.faults["retrieve"] = [error(500)]
    market.stripe.list_error = error(500)
    assert len(market.run_job(hours=25)) == 2
    assert sorted(Payment.objects.values_list("status", flat=True)) == ["canceled", "requires_action", "succeeded"]
    assert Refund.objects.get().status == "succeeded"


def leave_a_debit_processing(market):
    market.pay("sepa")


def leave_a_payment_unanswered(market):
    market.stripe.faults["payment_intent"] = ["lost request"]
    market.pay("card")


def refuse_to_cancel(market):
    market.pay("3ds")
    market.stripe.faults["cancel"] = [error(400)] * 2


def leave_a_refund_pending(market):
    market.pay("card")
    market.refund()


def leave_a_refund_unanswered(market):
    market.pay("card")
    market.stripe.faults["refund"] = ["lost request"]
    market.refund()


@pytest.mark.parametrize(
    ("leave_open", "days"),
    [
        (leave_a_debit_processing, 21),
        (leave_a_payment_unanswered, 2),
        (refuse_to_cancel, 2),
        (leave_a_refund_pending, 21),
        (leave_a_refund_unanswered, 2),
    ],
)
def test_the_job_logs_what_stays_open_too_long_and_not_earlier(market, leave_open, days):
    leave_open(market)
    assert market.run_job(days=days, hours=-1) == []
    (message,) = market.run_job(hours=2)
    assert str(Refund.objects.first() or Payment.objects.get()) in message


def test_the_job_records_a_refund_from_the_dashboard_and_logs_once_that_it_has_failed_later(market):
    market.pay("card")
    market.stripe.add("refund", {"amount": 70}, payment_intent="pi_of_another_shop", status="pending")
    _, refund = market.stripe.create_refund({"payment_intent": market.intent["id"]})
    market.stripe.change(refund, "updated", status="succeeded")
    assert (market.run_job(), Refund.objects.get().status) == ([], "succeeded")
    market.stripe.change(refund, "failed", status="failed")
    (message,) = market.run_job() + market.run_job()
    assert (refund["id"] in message, Refund.objects.get().status) == (True, "failed")


WORKER = """
import sys
from example_project.celery import app
if not {has_stripe}:
    sys.modules["stripe"] = None
app.loader.import_default_modules()  # as a worker does, with Django's checks
if {has_stripe}:
    from django.core.management import call_command
    call_command("migrate", verbosity=0)
app.tasks["marketplace.check_payments"].apply(throw=True)
"""


@pytest.mark.parametrize("has_stripe", [True, False])
def test_a_worker_runs_the_job_with_an_api_key_and_without_the_extra(shop, tmp_path, has_stripe):
    environment = os.environ | {
        "DJANGO_SETTINGS_MODULE": "example_project.shop_settings",
        "DATABASE_URL": f"sqlite:///{tmp_path}/db",
        "STRIPE_API_KEY": "sk_test_none" if has_stripe else "",
        "STRIPE_WEBHOOK_SECRET": "whsec_for_tests",
        "STRIPE_URL": shop.stripe.url,
        "XDG_CONFIG_HOME": str(tmp_path),  # The SDK writes an id for its telemetry there.
    }
    subprocess.run([sys.executable, "-c", WORKER.format(has_stripe=has_stripe)], env=environment, cwd=ROOT, check=True)
    assert shop.stripe.gets == (["refund"] if has_stripe else [])
