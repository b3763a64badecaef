"""The guide to Stripe: one intent for each order, its refunds and disputes, and a saved card beside it."""

import sys
from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.core import mail
from django.db import connection
from django.urls import reverse
from django.utils import timezone

from django_idempotency.models import IdempotencyKey
from django_idempotency.testing import recover_operations
from django_idempotency.testing.operations import let_time_pass
from django_idempotency.testing.sending import send_in_threads
from example_project.storefront.models import Order, Payment, Refund
from tests.support.repository.recipes import run_recipe

from .paying.storefront import load
from .storefront_helpers import Store, list_refunds
from .stripe_stand_in import THIN_EVENT, error

pytestmark = pytest.mark.full


@pytest.mark.parametrize("first", ["declined", "3ds", "app"])
def test_a_card_pays_the_same_intent_after_another_method_and_one_receipt_is_sent(store, first):
    assert [store.pay(first), store.pay("card"), store.pay()] == [202, 202, 409]
    store.deliver()
    assert (store.intents, store.stripe.list_approvals(), store.show()) == (["succeeded"], [], ("paid", None))
    assert [message.to for message in mail.outbox] == [["ann@example.com"]]


@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")
def test_four_tabs_at_once_get_the_secret_of_one_intent(store):
    assert send_in_threads(store.pay, 4) == [202] * 4
    assert len(store.intents) == 1


@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")
def test_the_button_and_the_saved_card_at_once_make_one_intent(store):
    ways = [store.pay, lambda: store.charge("sepa")]

    def take_a_way():
        return ways.pop()()

    assert sorted(send_in_threads(take_a_way, 2)) == [202, 409]
    assert len(store.intents) == 1


def test_an_intent_whose_answer_was_lost_is_never_shown_and_the_next_press_pays(store):
    store.stripe.faults["payment_intent"] = ["lost answer"]
    assert [store.pay(), store.pay("card")] == [503, 202]
    assert (store.intents, store.show()) == (["requires_payment_method", "succeeded"], ("paid", None))


@pytest.mark.parametrize(
    ("method", "shown"),
    [("declined", "requires_payment_method"), ("3ds", "requires_action"), ("sepa", "processing")],
)
def test_the_page_after_pay_shows_an_open_payment(store, method, shown):
    assert store.show() == ("open", None)
    store.pay(method)
    assert store.show() == ("open", shown)


def test_the_page_after_pay_is_shown_while_stripe_is_down(store):
    store.pay("card")
    store.stripe.faults["retrieve"] = [error(500)]
    assert [store.show(), store.show()] == [("open", "unknown"), ("paid", None)]


def test_a_changed_cart_cancels_the_intent_and_a_tab_with_the_old_amount_gets_409(store):
    store.pay("app")
    assert [store.change("teapot"), store.pay(), store.pay("card", 3000)] == [204, 409, 202]
    assert (store.intents, store.intent["amount"]) == (["canceled", "succeeded"], 3000)


@pytest.mark.parametrize("method", ["card", "sepa"])
def test_an_order_that_is_paid_or_being_debited_is_neither_changed_nor_canceled(store, method):
    store.pay(method)
    assert [store.change("teapot"), store.browser.delete(store.url).status_code, store.pay()] == [409] * 3


@pytest.mark.parametrize(("fault", "status"), [(error(400), 409), (error(429), 503), ("lost request", 503)], ids=str)
def test_the_cart_stays_unless_stripe_confirms_the_cancellation(store, fault, status):
    store.pay("3ds")
    store.stripe.faults["cancel"] = [fault]
    assert (store.change("teapot"), Order.objects.get().amount) == (status, 5000)


def test_a_canceled_order_has_no_intent_that_can_succeed(store):
    store.pay("3ds")
    assert [store.browser.delete(store.url).status_code, store.pay()] == [204, 409]
    assert (store.intents, store.show()) == (["canceled"], ("canceled", None))


def test_a_free_cart_is_paid_without_stripe(store):
    assert [store.change("sample"), store.pay(amount=0)] == [204, 200]
    assert (store.intents, store.show()) == ([], ("paid", None))


def test_an_amount_that_stripe_refuses_gets_422_and_the_cart_can_be_changed(store):
    Order.objects.update(amount=30)
    assert [store.pay(amount=30), store.change("tea")] == [422, 204]


def test_an_intent_that_stripe_does_not_know_is_reported_and_keeps_other_payments_out(store, caplog):
    Payment.objects.create(order_id=store.pk, intent="pi_unknown")
    store.run_jobs()
    assert "was not checked" in caplog.text
    assert (store.pay(), store.intents) == (422, [])


def test_bad_input_and_strangers_change_nothing(store):
    assert [store.change(), store.change("yacht"), store.pay(amount="much")] == [400] * 3
    assert store.browser.get("/shop/orders/first/").status_code == 404
    store.browser.force_login(User.objects.create(username="bob"))
    assert [store.pay(), store.change("tea"), store.browser.get(store.url).status_code] == [404] * 3
    assert store.refund(0) == 403


def test_after_a_stale_save_an_order_is_neither_paid_nor_shipped_again_and_stays_disputed(store):
    stale = Order.objects.get()
    store.pay("card")
    store.stripe.dispute(store.intent)
    store.deliver()
    IdempotencyKey.objects.update(expires_at=timezone.now())  # The receipt's own key would hide a second task.
    stale.save()
    load("jobs").check_payments()
    assert (Order.objects.get().status, store.pay(), len(mail.outbox), store.refund(0)) == ("paid", 409, 1, 409)


@pytest.mark.parametrize("edit", [{"amount": 9000}, {"status": "canceled"}], ids=str)
def test_an_order_that_other_code_changes_during_its_payment_is_reported_until_a_person_restores_it(
    store, caplog, edit
):
    store.pay("card")
    Order.objects.update(**edit)
    store.run_jobs()
    assert ("was changed during its payment" in caplog.text, mail.outbox) == (True, [])
    Order.objects.update(amount=5000, status="open")
    store.run_jobs()
    assert Order.objects.get().status == "paid"


def test_the_job_cancels_the_waiting_intent_of_an_order_that_other_code_has_marked_as_paid(store):
    store.pay("3ds")
    Order.objects.update(status="paid")
    store.run_jobs()
    assert store.intents == ["canceled"]


def test_a_payment_whose_row_was_lost_is_reported_and_other_events_are_ignored(store, caplog):
    store.stripe.advance(
        store.stripe.add("payment_intent", {"amount": 70, "metadata": {"shop_order": "x"}}), "succeeded"
    )
    store.stripe.dispute(store.intent)
    store.shop.deliver([THIN_EVENT, *store.stripe.take_events()])
    assert "ERROR" not in caplog.text
    store.pay("card")
    Payment.objects.all().delete()
    store.deliver()
    assert f"{store.intent['id']} has succeeded, but no order has it" in caplog.text


def test_the_job_books_a_payment_whose_events_never_come(store):
    store.pay("card")
    store.run_jobs()
    assert (Order.objects.get().status, len(mail.outbox)) == ("paid", 1)


def test_the_job_cancels_a_3_d_secure_that_was_left_seven_days_after_the_last_press(store):
    store.pay("3ds")
    store.run_jobs(after_days=6)
    store.pay("3ds")
    store.run_jobs(after_days=6)
    assert store.intents == ["requires_action"]
    store.run_jobs(after_days=1)
    assert (store.intents, Payment.objects.count(), store.pay()) == (["canceled"], 0, 202)


def test_a_debit_that_hangs_is_found_by_the_query_for_staff_and_reported_by_the_job(store, caplog, monkeypatch):
    monkeypatch.setitem(sys.modules, "shop.payments", load("payments"))

    def list_overdue_orders():
        return [payment.order_id for payment in run_recipe("stripe.md", "overdue =").overdue]

    store.pay("sepa")
    assert list_overdue_orders() == []
    store.run_jobs(after_days=22)
    assert (list_overdue_orders(), store.intents) == ([store.pk], ["processing"])
    assert "has been open for 22 days" in caplog.text


@pytest.mark.parametrize("source", [Store.deliver, Store.run_jobs])
def test_a_disputed_debit_is_reported_once_and_cannot_be_refunded_until_the_dispute_is_won(store, caplog, source):
    store.pay("sepa")
    store.stripe.advance(store.intent, "succeeded")
    dispute = store.stripe.dispute(store.intent, "needs_response")
    source(store)
    store.run_jobs()
    assert (caplog.text.count("is disputed"), store.refund(0), store.pay()) == (1, 409, 409)
    store.stripe.change(dispute, "closed", status="won")
    source(store)
    assert store.refund(0) == 202


def test_staff_who_reload_after_a_lost_answer_make_one_refund(paid):
    paid.stripe.faults["refund"] = ["lost answer"]
    assert [paid.refund(seen=0), paid.refund(seen=0), paid.refund(seen=1)] == [503, 409, 409]
    recover_operations()
    assert (list_refunds(), len(paid.stripe.all("refund"))) == ([(1000, "pending")], 1)


def test_the_reloaded_page_lists_a_refund_whose_answer_was_lost_as_made(paid):
    paid.stripe.faults["refund"] = ["lost answer"]
    assert paid.refund(seen=0) == 503
    (listed,) = paid.browser.get(f"{paid.url}refunds/").json()["refunds"]
    recover_operations()
    assert (listed["status"], paid.refund(seen=0), len(paid.stripe.all("refund"))) == ("pending", 409, 1)


def test_a_form_that_was_shown_while_a_refund_was_being_sent_is_refused_after_that_refund(paid):
    paid.stripe.faults["refund"] = ["lost request"]
    paid.refund(seen=0)
    page = paid.browser.get(f"{paid.url}refunds/").json()
    recover_operations()
    assert ([refund["status"] for refund in page["refunds"]], paid.refund(page["seen"])) == (["sending"], 409)
    assert paid.refund(paid.browser.get(f"{paid.url}refunds/").json()["seen"]) == 202


def test_two_equal_refunds_that_are_meant_both_work_and_an_old_form_is_refused(paid):
    assert [paid.refund(seen=0), paid.refund(seen=0), paid.refund(seen=1)] == [202, 409, 202]
    assert len(paid.stripe.all("refund")) == 2


def test_a_refund_that_stripe_refuses_gets_402_and_a_smaller_one_works(paid):
    assert [paid.refund(seen=0, amount=5001), paid.refund(seen=1)] == [402, 202]
    assert list_refunds() == [(5001, "failed"), (1000, "pending")]


def open_the_page(store):
    assert len(store.browser.get(f"{store.url}refunds/").json()["refunds"]) == 2


@pytest.mark.parametrize("source", [Store.deliver, Store.run_jobs, open_the_page])
def test_a_refund_from_the_dashboard_and_one_that_fails_after_its_success_are_recorded(paid, caplog, source):
    paid.refund(seen=0)
    (refund,) = paid.stripe.all("refund")
    paid.stripe.change(refund, "updated", status="succeeded")
    paid.deliver()
    paid.stripe.change(refund, "failed", status="failed")
    paid.stripe.create_refund({"payment_intent": paid.intent["id"], "amount": 300})
    source(paid)
    assert list_refunds() == [(1000, "failed"), (300, "pending")]
    paid.run_jobs()
    assert caplog.text.count("has not reached the customer") == 1


def test_the_list_of_refunds_gets_503_while_stripe_is_down(paid):
    paid.stripe.list_error = error(500)
    assert paid.browser.get(f"{paid.url}refunds/").status_code == 503


def test_the_job_reports_a_refund_that_stays_unfinished(paid, caplog):
    Refund.objects.create(id="left", order_id=paid.pk, amount=1000)
    paid.run_jobs(after_days=22)
    assert "is still sending" in caplog.text


def test_the_saved_card_is_not_charged_while_the_customers_intent_can_succeed(store):
    assert [store.charge("declined", day=1), store.pay("3ds"), store.charge("card", day=2)] == [402, 202, 409]
    store.run_jobs(after_days=8)
    assert (store.charge("card", day=9), store.show()) == (201, ("paid", None))
    assert store.intents == ["requires_payment_method", "canceled", "succeeded"]


def test_the_button_gets_409_while_the_charge_of_the_saved_card_has_no_answer(store, caplog):
    store.stripe.faults["payment_intent"] = ["lost answer"]
    assert [store.charge("card"), store.pay(), store.change("tea")] == [503, 409, 409]
    assert store.show() == ("open", "unknown")
    store.deliver()
    assert (store.show(), store.intents, len(mail.outbox)) == (("paid", None), ["succeeded"], 1)
    assert "no order has it" not in caplog.text


def test_a_saved_debit_gets_202_and_the_button_pays_after_it_has_failed(store):
    assert [store.charge("sepa"), store.pay()] == [202, 409]
    store.stripe.advance(store.intent, "payment_failed")
    assert (store.pay("card"), store.show()) == (202, ("paid", None))


def test_the_declined_intent_of_a_saved_card_is_reported_if_somebody_confirms_it(store, caplog):
    assert store.charge("3ds") == 402
    store.stripe.confirm(store.intent, "card")
    store.deliver()
    assert "no order has it" in caplog.text


def test_the_owner_of_an_invoice_can_pay_it_but_neither_cancel_it_nor_make_it_free(store):
    Order.objects.update(is_invoice=True)
    assert [store.browser.delete(store.url).status_code, store.change("sample"), store.pay(amount=0)] == [409] * 3
    assert (store.pay("card"), store.show(), store.intent["amount"]) == (202, ("paid", None), 5000)


def test_a_dead_saved_card_is_tried_eight_times_and_reported_and_a_new_card_pays(store, caplog):
    assert [store.charge("declined", day) for day in range(1, 10)] == [402] * 8 + [409]
    assert (len(store.intents), caplog.text.count("is unpaid after 8 tries")) == (8, 1)
    assert store.charge("card", day=10) == 201


def test_a_saved_debit_that_keeps_failing_is_tried_eight_times_and_each_failure_is_reported(store, caplog):
    for day in range(1, 9):
        assert store.charge("sepa", day) == 202
        store.stripe.advance(store.intent, "payment_failed")
        store.run_jobs(after_days=8)
    assert (store.charge("sepa", day=9), caplog.text.count("has failed at the customer's bank")) == (409, 8)


@pytest.mark.parametrize(("end", "errors"), [("payment_failed", 1), ("canceled", 1), ("succeeded", 0)])
def test_a_debit_that_fails_after_the_page_has_promised_a_receipt_is_reported_once(store, caplog, end, errors):
    store.pay("sepa")
    assert store.show() == ("open", "processing")
    store.stripe.advance(store.intent, end)
    store.run_jobs()
    store.run_jobs()
    assert caplog.text.count("has failed at the customer's bank") == errors


def test_a_decline_that_the_customer_has_seen_is_not_reported(store, caplog):
    store.pay("declined")
    store.run_jobs()
    assert "ERROR" not in caplog.text


def test_a_refund_of_an_inquiry_in_the_dashboard_is_recorded(paid):
    paid.stripe.dispute(paid.intent, "warning_needs_response")
    paid.stripe.create_refund({"payment_intent": paid.intent["id"]})
    paid.deliver()
    assert list_refunds() == [(5000, "pending")]


def test_as_the_guide_warns_a_reload_after_a_lost_answer_lifts_both_guards_without_a_sweep(paid):
    paid.stripe.faults["refund"] = ["lost answer"]
    assert paid.refund(seen=0) == 503
    seen = paid.browser.get(f"{paid.url}refunds/").json()["seen"]
    assert (paid.refund(seen), len(paid.stripe.all("refund"))) == (202, 2)


def decide_that_the_call_failed(store):
    User.objects.update(is_superuser=True)
    let_time_pass("default", timedelta(minutes=1))
    waiting = IdempotencyKey.objects.filter(lease_expires_at__isnull=False)
    url = reverse("admin:django_idempotency_idempotencykey_failed", args=[waiting.get().pk])
    form = store.browser.get(url).context["form"]
    response = store.browser.post(url, {**form.initial, "result": "{}", "reason": "The key is restricted."})
    assert response.status_code == 302


def mark_the_row_as_failed(store):
    Refund.objects.update(status="failed")


@pytest.mark.parametrize(("end", "refunds"), [(decide_that_the_call_failed, 1), (mark_the_row_as_failed, 2)])
def test_as_the_guide_warns_only_a_decision_ends_a_refund_that_waits_for_a_mended_key(paid, end, refunds):
    paid.stripe.faults["refund"] = [error(403)] * 100
    assert paid.refund(seen=0) == 503
    end(paid)
    assert list_refunds() == [(1000, "failed")]
    paid.stripe.create_refund({"payment_intent": paid.intent["id"], "amount": 1000})
    paid.stripe.faults.clear()
    recover_operations(after=timedelta(minutes=5))
    assert len(paid.stripe.all("refund")) == refunds
