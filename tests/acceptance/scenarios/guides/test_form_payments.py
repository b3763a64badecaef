"""The example's payment form and its refund in the admin: each happens once, whatever somebody clicks."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal
from threading import Event
from unittest.mock import Mock
from uuid import UUID

import httpx
import pytest
from django.contrib.auth.models import Permission, User
from django.db import connection, connections
from django.test import Client
from django.urls import include, path
from django.utils import timezone

from django_idempotency.claims import claim_or_replay
from django_idempotency.core.states import ClaimVersion
from django_idempotency.operations import Happened
from django_idempotency.recovery import decisions
from django_idempotency.testing import recover_operations
from example_project.payments import gateway, jobs, orders, refunds
from example_project.payments.models import LedgerEntry, Order, OrderRefund, Payment
from tests.acceptance.scenarios.site import REPLAYED
from tests.support.payments.card_payments import let_time_pass, record
from tests.support.sites.form_shop import Processor

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.fixture(params=[False, True], ids=["autocommit", "ATOMIC_REQUESTS"])
def processor(request, in_atomic_requests, monkeypatch):
    in_atomic_requests(request.param)
    processor = Processor()
    processor.replace_gateway(monkeypatch.setattr)
    return processor


@pytest.fixture
def order(site):
    site.client("ann")
    site.urlpatterns.append(path("", include("example_project.urls")))
    return Order.objects.create(pk=UUID(int=1), owner=User.objects.get(), amount=42_00)


def read_status():
    return Order.objects.get().status


def click_and_disconnect(click):
    try:
        return click()
    finally:
        connections.close_all()


def on_another_connection(click):
    with ThreadPoolExecutor() as pool:
        return pool.submit(click_and_disconnect, click).result()


# --- the payment ---


@pytest.fixture
def pay(site, processor, order):
    def pay(card, *, key="first page", user="ann"):
        fields = {"card": card, "amount": 42_00} | ({"_idempotency_key": key} if key else {})
        return site.client(user).post(f"/orders/{order.pk}/pay/", fields)

    return pay


@pytest.mark.parametrize(("card", "status", "query"), [("visa", "paid", ""), ("wrong", "open", "?declined")])
def test_a_payment_form_that_is_sent_twice_asks_the_bank_once(pay, processor, order, card, status, query):
    first, second = pay(card), pay(card)
    assert first["Location"] == second["Location"] == f"/orders/{order.pk}/{query}"
    assert REPLAYED in second
    assert (processor.asked, read_status()) == ([(42_00, card)], status)


@pytest.mark.parametrize("key", ["first page", "reloaded page"])
def test_a_new_token_pays_after_a_decline(pay, processor, key):
    pay("wrong")
    pay("visa", key=key)
    assert (processor.ledger, read_status()) == ([(42_00, "visa")], "paid")


def test_a_pending_payment_is_not_booked_and_keeps_another_card_out(pay, processor, order):
    assert pay("slow")["Location"] == f"/orders/{order.pk}/"
    assert pay("visa", key="reloaded page")["Location"] == f"/orders/{order.pk}/?changed"
    (key,) = processor.executed
    assert (read_status(), Payment.objects.get().charge) == ("paying", f"ch_{key}")


def test_a_fresh_form_asks_the_bank_again_about_a_saved_card(pay, processor):
    processor.faults = ["decline"]
    pay("saved")
    pay("saved", key="reloaded page")
    assert (processor.ledger, read_status()) == ([(42_00, "saved")], "paid")


@pytest.mark.parametrize("key", ["first page", "reloaded page"])
@pytest.mark.parametrize(("fault", "status"), [(None, 302), ("lost answer", 503)])
def test_a_new_token_does_not_charge_an_order_again(pay, processor, order, key, fault, status):
    processor.faults = [fault]
    assert pay("visa").status_code == status
    assert pay("amex", key=key)["Location"] == f"/orders/{order.pk}/?changed"
    recover_operations()
    assert (processor.ledger, read_status()) == ([(42_00, "visa")], "paid")


def test_a_second_click_with_a_new_token_does_not_charge_while_the_bank_works(pay, processor, order):
    second = []
    processor.faults = [lambda: second.append(on_another_connection(lambda: pay("amex")))]
    assert pay("visa")["Location"] + "?changed" == second[0]["Location"]
    assert processor.asked == [(42_00, "visa")]


def test_a_second_click_with_the_same_token_waits_for_the_payment(pay, processor, monkeypatch):
    is_waiting, has_paid, second = Event(), Event(), []

    def wait_for_payment(seconds):
        is_waiting.set()
        has_paid.wait(60)

    def click_again():
        second.append(pool.submit(click_and_disconnect, lambda: pay("visa")))
        second[0].add_done_callback(lambda _: is_waiting.set())
        is_waiting.wait(60)

    monkeypatch.setattr(claim_or_replay, "sleep", wait_for_payment)
    processor.faults = [click_again]
    with ThreadPoolExecutor() as pool:
        pay("visa")
        has_paid.set()
    assert REPLAYED in second[0].result()
    assert processor.asked == [(42_00, "visa")]


def test_reloading_the_error_page_finishes_a_payment_whose_answer_was_lost(pay, processor):
    processor.faults = ["lost answer"]
    assert pay("visa").status_code == 503
    let_time_pass()
    assert pay("visa").status_code == 302
    assert (processor.ledger, read_status()) == ([(42_00, "visa")], "paid")


def test_no_card_is_charged_without_a_token_without_a_key_or_for_a_stranger(pay, processor):
    assert b"required" in pay("").content
    assert pay("visa", key=None).status_code == 400
    assert pay("visa", user="bob").status_code == 404
    assert (processor.asked, read_status()) == ([], "open")


def test_a_form_that_shows_an_old_amount_pays_nothing_and_the_next_has_the_new_one(site, pay, processor, order):
    orders.add_to_cart(order.pk, 1_00)
    assert b"Your order has changed" in site.client("ann").get(pay("visa")["Location"]).content
    assert (processor.asked, read_status()) == ([], "open")
    for page in (site.client("ann").get(f"/orders/{order.pk}/pay/"), pay("", key="no token")):
        assert b'value="4300"' in page.content
        assert b"43.00" in page.content


@pytest.mark.parametrize(("card", "words"), [("visa", "is paid"), ("slow", "confirming"), ("wrong", "did not go")])
def test_the_page_of_the_order_says_how_the_payment_has_ended(site, pay, card, words):
    assert words in site.client("ann").get(pay(card)["Location"]).text


# --- the refund ---

REFUNDED = "EUR was made."
REACHED = "was made after you opened the form"
UNDER_WAY = "is being made"
KEPT_OUT = "Another refund was unfinished"
CHANGED = "The refunded sum has changed"
OUT_OF_DATE = "the page was out of date"
DECLINED = "has failed"
NOT_SENT = "does not list its refunds"
UNKNOWN = "has no result yet"
MESSAGES = (REFUNDED, REACHED, UNDER_WAY, KEPT_OUT, CHANGED, OUT_OF_DATE, DECLINED, UNKNOWN, NOT_SENT)


def list_refunds():
    return list(OrderRefund.objects.order_by("pk").values_list("amount", "status"))


@pytest.fixture
def refund(processor, order):
    """Send the form, and return the words of the next page's message, or else the form's errors or the status."""
    payment = Payment.objects.create(order=order, amount=order.amount, status="paid", charge="ch_1")
    staff = User.objects.create(username="staff", is_staff=True)
    staff.user_permissions.set(Permission.objects.filter(content_type__app_label="payments"))

    def refund(amount=10_00, shown=0, form=None):
        typed = amount if isinstance(amount, str) else Decimal(amount) / 100
        form = form or {"amount_now": typed, "shown": shown}
        client = Client()
        client.force_login(staff)
        page = client.post(f"/admin/payments/payment/{payment.pk}/refund/", form, follow=True)
        if page.status_code != 200:
            return page.status_code
        refund.message = " ".join(map(str, page.context["messages"]))
        said = [words for words in MESSAGES if words in refund.message]
        return said[0] if said else list(page.context["form"].errors)

    return refund


def test_each_form_refunds_the_typed_amount_once(refund, processor):
    assert [refund(), refund(), refund(shown=10_00), refund(shown=10_00)] == [REFUNDED, REACHED] * 2
    assert [refund(22_00, shown=20_00), refund(22_00, shown=20_00), refund()] == [REFUNDED, REACHED, CHANGED]
    assert (processor.asked, read_status()) == ([(10_00, "ch_1"), (10_00, "ch_1"), (22_00, "ch_1")], "paid")


def test_a_refund_in_the_dashboard_counts_towards_the_shown_sum(refund, processor):
    processor.executed["by hand"] = (10_00, "ch_1")
    assert [refund(), refund(15_00), refund(15_00, shown=10_00)] == [REACHED, CHANGED, REFUNDED]
    assert processor.asked == [(15_00, "ch_1")]


@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer, so nobody can pass a running phase")
def test_a_colleagues_refund_just_before_the_lock_keeps_another_amount_from_being_sent(refund, processor, monkeypatch):
    begin = refunds.begin

    def let_a_colleague_pass(*arguments, **options):
        monkeypatch.setattr(refunds, "begin", begin)
        assert on_another_connection(lambda: refund(3_00)) == REFUNDED
        return begin(*arguments, **options)

    monkeypatch.setattr(refunds, "begin", let_a_colleague_pass)
    assert (refund(), processor.asked) == (CHANGED, [(3_00, "ch_1")])


def test_each_message_of_a_refund_names_what_is_left(refund, processor):
    processor.faults = ["decline"]
    assert (refund(), "Left to refund: 42.00 EUR." in refund.message) == (DECLINED, True)
    for amount, words in ((10_00, REFUNDED), (10_00, REACHED), (7_00, CHANGED), ("all", OUT_OF_DATE)):
        assert (refund(amount), "Left to refund: 32.00 EUR." in refund.message) == (words, True)
    processor.faults = ["lost answer"]
    for amount, words in ((2_00, UNKNOWN), (2_00, UNDER_WAY), (7_00, KEPT_OUT)):
        assert (refund(amount, shown=10_00), "Left to refund: 30.00 EUR, if" in refund.message) == (words, True)


def test_a_caller_that_names_only_a_total_refunds_what_is_missing_of_it(refund, processor, order):
    answers = [refunds.refund_order(order=str(order.pk), charge="ch_1", total=total) for total in (5_00, 15_00, 15_00)]
    assert [answer.status for answer in answers] == [201, 201, 409]
    assert processor.asked == [(5_00, "ch_1"), (10_00, "ch_1")]


def test_nothing_is_refunded_while_the_processor_does_not_list_its_refunds(refund, processor, monkeypatch):
    monkeypatch.setattr(gateway, "list_refunds", Mock(side_effect=httpx.ReadTimeout("")))
    assert (refund(), processor.asked) == (NOT_SENT, [])


def test_an_amount_that_is_unclear_or_not_left_is_refused(refund, processor, subtests):
    processor.executed["by hand"] = (10_00, "ch_1")
    unclear = ["1,000", "1.000", "1 0", "1.0,0", "0.001", "20 $", "20 ct", "5-", "all", "NaN", "1e1", "€", ""]
    for typed in ["0", "-1", "32.01", *unclear]:
        with subtests.test(typed):
            assert (refund(typed, shown=10_00), processor.asked) == (["amount_now"], [])


@pytest.mark.parametrize("form", [{"total": "20"}, {"decimal_total": "20"}, {"amount_now": "20"}])
def test_a_form_without_the_shown_sum_refunds_nothing(refund, processor, form):
    assert (refund(form=form), processor.asked) == (OUT_OF_DATE, [])


@pytest.mark.parametrize(
    ("typed", "cents"),
    [("20", 20_00), ("20,00", 20_00), ("20 €", 20_00), ("€0.29", 29), ("1,5", 1_50), (" 19.99 eur", 19_99)],
)
def test_the_amount_of_a_refund_is_typed_in_euros(refund, processor, typed, cents):
    assert (refund(typed), processor.asked) == (REFUNDED, [(cents, "ch_1")])


@pytest.mark.parametrize("change", [{"status": "paying"}, {"charge": ""}], ids=["pending", "a bank transfer"])
def test_only_a_paid_charge_can_be_refunded(refund, processor, order, change):
    Payment.objects.update(**change)
    answer = refunds.refund_order(order=str(order.pk), charge=Payment.objects.get().charge)
    assert (refund(), answer.status, processor.asked) == (404, 409, [])


def test_a_second_refund_is_refused_while_the_bank_works(refund, processor):
    second = []
    processor.faults = [lambda: second.append(on_another_connection(lambda: refund(20_00)))]
    assert (refund(), second) == (REFUNDED, [KEPT_OUT])
    assert processor.asked == [(10_00, "ch_1")]


@pytest.mark.parametrize("fault", ["lost answer", "away"])
def test_the_sweeper_finishes_a_refund_without_an_answer_and_no_click_sends_another(refund, processor, fault):
    processor.faults = [fault]
    assert [refund(), refund(), list_refunds()] == [UNKNOWN, UNDER_WAY, [(10_00, "refunding")]]
    recover_operations()
    assert (processor.ledger, list_refunds()) == ([(10_00, "ch_1")], [(10_00, "refunded")])


@pytest.mark.parametrize(("at_the_bank", "status"), [("succeeded", "refunded"), ("failed", "failed")])
def test_a_pending_refund_keeps_others_out_until_the_job_settles_it(refund, processor, at_the_bank, status):
    Payment.objects.update(charge="slow")
    assert refund() == UNKNOWN
    jobs.settle_payments()
    assert refund(20_00) == KEPT_OUT
    processor.slow_status = at_the_bank
    jobs.settle_payments()
    assert list_refunds() == [(10_00, status)]


def test_a_refund_that_fails_after_it_was_booked_is_reversed_once_and_can_be_made_up(refund, processor, caplog):
    assert [refund(3_00), refund(2_00, shown=3_00)] == [REFUNDED, REFUNDED]
    processor.returned.add(OrderRefund.objects.get(amount=3_00).attempt)
    assert refund(8_00, shown=5_00) == CHANGED
    assert [refund(8_00, shown=2_00), refund(8_00, shown=2_00)] == [REFUNDED, REACHED]
    assert list_refunds() == [(3_00, "failed"), (2_00, "refunded"), (8_00, "refunded")]
    revenue = LedgerEntry.objects.filter(account__kind="revenue").order_by("pk")
    assert [entry.amount for entry in revenue] == [-3_00, -2_00, 3_00, -8_00]
    assert caplog.text.count("has failed after it was booked") == 1


def test_the_query_for_staff_finds_a_refund_by_its_own_age(refund, processor, order):
    Payment.objects.update(attempted_at=timezone.now() - timedelta(days=30))
    processor.faults = ["lost answer"]
    assert refund() == UNKNOWN
    assert (list(jobs.find_unsettled_orders()), list(jobs.find_unsettled_orders(timedelta(0)))) == ([], [order])


def test_a_declined_refund_can_be_tried_again(refund, processor):
    processor.faults = ["decline"]
    assert [refund(), refund(), refund()] == [DECLINED, REFUNDED, REACHED]
    assert processor.ledger == [(10_00, "ch_1")]


def test_a_refund_that_was_given_up_is_logged_and_can_be_tried_again(refund, processor, caplog):
    processor.faults = ["away"]
    assert refund() == UNKNOWN
    recover_operations(after=timedelta(minutes=6))
    assert "has failed" in caplog.text
    assert (refund(), processor.ledger) == (REFUNDED, [(10_00, "ch_1")])


def test_a_refund_that_succeeds_after_somebody_has_failed_it_is_logged_and_counted(refund, processor, caplog):
    processor.faults = ["lost answer"]
    assert refund() == UNKNOWN
    OrderRefund.objects.update(status="failed")
    recover_operations()
    assert (refund(), caplog.text.count("was changed during its refund")) == (REACHED, 1)


def test_a_waiting_refund_is_not_sent_after_staff_have_decided_that_it_failed(refund, processor):
    processor.faults = ["away"]
    assert refund() == UNKNOWN
    let_time_pass()
    version = ClaimVersion(record().pk, record().owner_token, record().lease_expires_at)
    decisions.answer_by_person("default", version, lambda: None, OrderRefund.objects.get().attempt, Happened({}, True))
    recover_operations()
    assert (list_refunds(), processor.ledger) == ([(10_00, "failed")], [])


def test_whoever_may_only_view_payments_cannot_refund(refund, processor):
    User.objects.get(username="staff").user_permissions.set(Permission.objects.filter(codename="view_payment"))
    assert (refund(), processor.asked) == (403, [])
