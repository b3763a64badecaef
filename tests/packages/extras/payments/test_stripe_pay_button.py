"""The storefront: one intent for each order, its refunds and disputes, and a saved card beside it."""

import re
from datetime import datetime, timedelta

import pytest
from django.contrib.auth.models import User
from django.core import mail
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from django_idempotency.models import IdempotencyKey
from django_idempotency.testing import recover_operations
from django_idempotency.testing.operations import let_time_pass
from django_idempotency.testing.repeated_request import send_in_threads
from example_project.storefront.models import Order, Payment, Refund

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


@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite locks no rows")
def test_each_transaction_locks_the_order_before_it_writes_another_row(store):
    writes = []

    def note_writes(action, *arguments):
        with CaptureQueriesContext(connection) as queries:
            action(*arguments)
        is_locked = False
        for sql in (query["sql"] for query in queries):
            if sql in ("COMMIT", "ROLLBACK"):
                is_locked = False
            elif re.search(r"FROM .storefront_order.*FOR UPDATE", sql):
                is_locked = True
            elif re.match(r"(INSERT INTO|UPDATE|DELETE FROM) .storefront_", sql):
                writes.append((is_locked, sql))

    note_writes(store.charge, "declined")
    note_writes(store.pay, "card")
    note_writes(store.deliver)
    note_writes(store.refund, 1000)
    assert len(writes) > 6
    assert [sql for is_locked, sql in writes if not is_locked] == []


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
    assert store.show() == ("paying", shown)


def test_the_page_after_pay_is_shown_while_stripe_is_down(store):
    store.pay("card")
    store.stripe.faults["retrieve"] = [error(500)]
    assert [store.show(), store.show()] == [("paying", "unknown"), ("paid", None)]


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
    Payment.objects.create(order_id=store.pk, amount=5000, intent="pi_unknown")
    store.run_jobs()
    assert "was not checked" in caplog.text
    assert (store.pay(), store.intents) == (422, [])


def test_bad_input_and_strangers_change_nothing(store):
    assert [store.change(), store.change("yacht"), store.pay(amount="much")] == [400] * 3
    assert store.browser.get("/shop/orders/first/").status_code == 404
    store.browser.force_login(User.objects.create(username="bob"))
    assert [store.pay(), store.change("tea"), store.browser.get(store.url).status_code] == [404] * 3
    assert store.refund(1000) == 403


def test_after_a_stale_save_an_order_is_neither_paid_nor_shipped_again_and_stays_disputed(store):
    stale = Order.objects.get()
    store.pay("card")
    store.stripe.dispute(store.intent)
    store.deliver()
    IdempotencyKey.objects.update(expires_at=timezone.now())  # The receipt's own key would hide a second task.
    stale.save()
    load("jobs").check_payments()
    assert (Order.objects.get().status, store.pay(), len(mail.outbox), store.refund(1000)) == ("paid", 409, 1, 409)


@pytest.mark.parametrize("edit", [{"amount": 9000}, {"is_canceled": True}], ids=str)
def test_an_order_that_other_code_changes_during_its_payment_is_reported_and_not_shipped(store, caplog, edit):
    store.pay("card")
    Order.objects.update(**edit)
    store.run_jobs()
    assert ("was changed during its payment" in caplog.text, mail.outbox) == (True, [])
    assert Payment.objects.values_list("status", "amount").get() == ("paid", 5000)


def test_a_stale_save_that_writes_an_old_cart_over_the_paid_one_is_reported(store, caplog):
    stale = Order.objects.get()
    store.change("tea")
    store.pay("card", 1000)
    store.deliver()
    stale.save()
    store.run_jobs()
    assert ("has another amount than its order" in caplog.text, store.pay()) == (True, 409)


def test_the_job_cancels_the_waiting_intent_of_an_order_that_other_code_has_canceled(store):
    store.pay("3ds")
    Order.objects.update(is_canceled=True)
    store.run_jobs()
    assert store.intents == ["canceled"]


def test_a_transfer_cancels_the_waiting_intent_and_no_stale_save_reopens_its_order(store):
    stale = Order.objects.get()
    store.pay("app")
    assert store.book_transfer()
    stale.save()
    assert (store.pay(), store.charge("card"), store.book_transfer()) == (409, 409, False)
    assert (store.show(), store.intents, len(mail.outbox)) == (("paid", None), ["canceled"], 1)


@pytest.mark.parametrize("method", ["card", "sepa"])
def test_a_transfer_is_refused_while_another_payment_has_succeeded_or_still_can(store, method):
    store.pay(method)
    assert (store.book_transfer(), Payment.objects.get().intent) == (False, store.intent["id"])


def test_a_transfer_is_refused_with_another_amount_or_while_stripe_is_down(store):
    store.pay("3ds")
    assert [store.book_transfer(typed) for typed in ("40", "5000", "much")] == [False] * 3
    store.stripe.faults["cancel"] = [error(429)]
    assert (store.book_transfer(), store.show()) == (False, ("paying", "requires_action"))


def test_the_form_with_the_error_books_a_transfer_once_stripe_answers_again(store):
    store.pay("3ds")
    store.stripe.faults["cancel"] = [error(429)]
    User.objects.update(is_superuser=True)
    url, form = reverse("admin:storefront_payment_add"), {"order": store.pk, "received_amount": "50"}
    refusal = store.browser.post(url, {**form, "_idempotency_key": "the-key-of-this-form"}).text
    assert "Stripe does not answer" in refusal
    key = re.search(r'name="_idempotency_key" value="(.+?)"', refusal)[1]
    assert store.browser.post(url, {**form, "_idempotency_key": key}).status_code == 302
    assert (store.show(), store.intents, len(mail.outbox)) == (("paid", None), ["canceled"], 1)


def test_a_second_tab_is_told_to_return_a_transfer_only_if_the_order_is_paid_in_another_way(store):
    User.objects.update(is_superuser=True)
    url, form = reverse("admin:storefront_payment_add"), {"order": store.pk, "received_amount": "50"}
    assert store.book_transfer()
    assert "booked already" in store.browser.post(url, form).text
    Payment.objects.update(intent="pi_of_a_card")
    assert "Return the transfer" in store.browser.post(url, form).text


def test_staff_can_see_a_payment_but_neither_change_nor_delete_it(paid):
    User.objects.update(is_superuser=True)
    page = reverse("admin:storefront_payment_change", args=[Payment.objects.get().pk])
    found = paid.browser.get(reverse("admin:storefront_payment_changelist"), {"q": paid.intent["id"]})
    assert (page in found.text, paid.intent["id"] in paid.browser.get(page).text) == (True, True)
    for action in ("change", "delete"):
        url = reverse(f"admin:storefront_payment_{action}", args=[Payment.objects.get().pk])
        assert paid.browser.post(url, {"post": "yes"}).status_code == 403


def test_an_unknown_intent_of_an_order_that_a_transfer_has_paid_is_reported(store, caplog):
    store.pay("card")
    Payment.objects.all().delete()
    store.book_transfer()
    store.deliver()
    assert "no order has it" in caplog.text


def test_a_booking_that_finds_no_payment_is_reported(store, caplog):
    with transaction.atomic():
        load("payments").book(Order.objects.get(), 5000)
    assert ("no payment was waiting" in caplog.text, mail.outbox) == (True, [])


@pytest.mark.parametrize("has_transfer", [False, True])
def test_a_charge_whose_payment_was_deleted_is_reported_and_the_order_ends_as_paid(store, caplog, has_transfer):
    store.stripe.faults["payment_intent"] = ["lost answer"]
    store.charge("card")
    Payment.objects.all().delete()
    if has_transfer:
        store.book_transfer()
    recover_operations(after=timedelta(minutes=5))
    assert f"was deleted while the intent {store.intent['id']} charged it" in caplog.text
    assert (store.show(), len(mail.outbox)) == (("paid", None), 1)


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


def test_a_debit_that_hangs_is_reported_by_the_job(store, caplog):
    store.pay("sepa")
    store.run_jobs(after_days=22)
    assert store.intents == ["processing"]
    assert "has been open for 22 days" in caplog.text


@pytest.mark.parametrize("source", [Store.deliver, Store.run_jobs])
def test_a_disputed_debit_is_reported_once_and_cannot_be_refunded_until_the_dispute_is_won(store, caplog, source):
    store.pay("sepa")
    store.stripe.advance(store.intent, "succeeded")
    dispute = store.stripe.dispute(store.intent, "needs_response")
    source(store)
    store.run_jobs()
    assert (caplog.text.count("is disputed"), store.refund(1000), store.pay()) == (1, 409, 409)
    store.stripe.change(dispute, "closed", status="won")
    source(store)
    assert store.refund(1000) == 202


@pytest.mark.parametrize("fault", ["lost answer", "lost request"])
def test_staff_who_reload_after_a_503_and_send_their_total_again_make_one_refund(paid, fault):
    paid.stripe.faults["refund"] = [fault]
    assert paid.refund(1000) == 503
    assert (paid.browser.get(f"{paid.url}refunds/").json()["total"], paid.refund(1000)) == (1000, 409)
    recover_operations()
    assert (paid.refund(1000), list_refunds(), len(paid.stripe.all("refund"))) == (409, [(1000, "pending")], 1)


def test_no_refund_begins_while_another_has_no_answer(paid):
    paid.stripe.faults["refund"] = ["lost request"]
    assert [paid.refund(1000), paid.refund(2000)] == [503, 409]
    recover_operations()
    assert paid.refund(2000) == 202


def test_a_retry_that_cannot_list_the_refunds_leaves_its_refund_to_the_next(paid):
    paid.stripe.faults["refund"] = ["lost answer"]
    assert paid.refund(1000, "key") == 503
    let_time_pass("default", timedelta(minutes=1))
    paid.stripe.list_error = error(500)
    assert paid.refund(1000, "key") == 503
    let_time_pass("default", timedelta(minutes=1))
    paid.stripe.list_error = None
    assert (paid.refund(1000, "key"), len(paid.stripe.all("refund"))) == (202, 1)


def test_a_higher_total_refunds_the_difference_and_an_old_form_is_refused(paid):
    assert [paid.refund(1000), paid.refund(1000), paid.refund(2000), paid.refund(1000)] == [202, 409, 202, 409]
    assert [refund["amount"] for refund in paid.stripe.all("refund")] == [1000, 1000]


def test_a_refund_from_the_dashboard_counts_before_its_event_has_come(paid):
    paid.stripe.create_refund({"payment_intent": paid.intent["id"], "amount": 1000})
    assert (paid.refund(1000), len(paid.stripe.all("refund"))) == (409, 1)


def test_a_total_above_the_payment_gets_400(paid):
    assert [paid.refund(5001), paid.refund(0), list_refunds()] == [400, 400, []]


def test_a_refund_that_stripe_refuses_gets_402_and_the_same_total_works_later(paid):
    paid.stripe.faults["refund"] = [error(400)]
    assert [paid.refund(1000), paid.refund(1000)] == [402, 202]
    assert list_refunds() == [(1000, "failed"), (1000, "pending")]


def test_a_refund_says_who_made_it_and_when(paid):
    paid.refund(1000)
    (refund,) = paid.browser.get(f"{paid.url}refunds/").json()["refunds"]
    assert refund["made_by"] == User.objects.get(is_staff=True).username
    assert datetime.fromisoformat(refund["created_at"]) == Refund.objects.get().created_at


def open_the_page(store):
    assert len(store.browser.get(f"{store.url}refunds/").json()["refunds"]) == 2


@pytest.mark.parametrize("source", [Store.deliver, Store.run_jobs, open_the_page])
def test_a_refund_from_the_dashboard_and_one_that_fails_after_its_success_are_recorded(paid, caplog, source):
    paid.refund(1000)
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
    assert store.intents == ["canceled", "canceled", "succeeded"]


def test_the_button_gets_409_while_the_charge_of_the_saved_card_has_no_answer(store, caplog):
    store.stripe.faults["payment_intent"] = ["lost answer"]
    assert [store.charge("card"), store.pay(), store.change("tea")] == [503, 409, 409]
    assert store.show() == ("paying", "unknown")
    store.deliver()
    assert (store.show(), store.intents, len(mail.outbox)) == (("paid", None), ["succeeded"], 1)
    assert "no order has it" not in caplog.text


def test_a_saved_debit_gets_202_and_the_button_pays_after_it_has_failed(store):
    assert [store.charge("sepa"), store.pay()] == [202, 409]
    store.stripe.advance(store.intent, "payment_failed")
    assert (store.pay("card"), store.show()) == (202, ("paid", None))


@pytest.mark.parametrize("card", ["declined", "3ds"])
def test_the_declined_intent_of_a_saved_card_is_canceled_and_the_same_day_makes_no_other(store, card):
    assert [store.charge(card), store.charge(card)] == [402, 402]
    assert (store.intents, store.show()) == (["canceled"], ("open", None))


def test_a_declined_intent_that_is_confirmed_before_its_cancellation_pays_the_order(store):
    store.stripe.faults["cancel"] = ["lost request"]
    assert [store.charge("3ds"), store.pay()] == [503, 409]
    store.stripe.confirm(store.intent, "card")
    recover_operations(after=timedelta(minutes=5))
    assert (store.charge("card", day=2), store.show(), store.intents) == (409, ("paid", None), ["succeeded"])


def test_eight_days_of_outage_do_not_use_up_the_tries_of_a_card(store):
    store.stripe.faults["payment_intent"] = [error(429)] * 100
    for day in range(1, 9):
        assert store.charge("card", day) == 503
        assert [answer.status for answer in recover_operations(after=timedelta(minutes=6))] == [402]
    store.stripe.faults.clear()
    assert store.charge("card", day=9) == 201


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
    assert store.show() == ("paying", "processing")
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


def test_a_refund_that_gets_403_fails_and_is_reported_and_does_not_double_one_made_by_hand(paid, caplog):
    paid.stripe.faults["refund"] = [error(403)]
    assert paid.refund(1000) == 503
    paid.stripe.create_refund({"payment_intent": paid.intent["id"], "amount": 1000})
    recover_operations(after=timedelta(minutes=6))
    assert (list_refunds(), len(paid.stripe.all("refund"))) == ([(1000, "failed")], 1)
    assert f"A refund of order {paid.pk} has not reached the customer" in caplog.text


def decide_that_the_call_failed(store):
    User.objects.update(is_superuser=True)
    let_time_pass("default", timedelta(minutes=1))
    waiting = IdempotencyKey.objects.filter(lease_expires_at__isnull=False)
    url = reverse("admin:django_idempotency_idempotencykey_failed", args=[waiting.get().pk])
    form = store.browser.get(url).context["form"]
    response = store.browser.post(url, {**form.initial, "reason": "It was refunded by hand.", "confirmed": "1"})
    assert response.status_code == 302


def test_a_refund_by_hand_during_an_outage_is_reported_and_a_decision_ends_the_other(paid, caplog):
    paid.stripe.faults["refund"] = [error(429)]
    assert paid.refund(1000) == 503
    paid.stripe.create_refund({"payment_intent": paid.intent["id"], "amount": 1000})
    paid.deliver()
    assert "was refunded by hand while another refund is being sent" in caplog.text
    decide_that_the_call_failed(paid)
    recover_operations(after=timedelta(minutes=5))
    assert (list_refunds(), len(paid.stripe.all("refund"))) == ([(1000, "failed"), (1000, "pending")], 1)
