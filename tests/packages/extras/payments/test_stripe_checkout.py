"""The guide to Checkout and subscriptions."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from threading import Barrier, Event, get_ident
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import User
from django.db import connection, connections

from django_idempotency.claims import claim_or_replay
from django_idempotency.models import IdempotencyKey
from django_idempotency.testing.operations import recover_operations
from example_project.bookshop.models import PRICES, Order, Payment, Shipment

from . import stripe_export
from .stripe_stand_in import error

pytestmark = pytest.mark.full

BUSY = error(429, "rate_limit")
JANUARY, FEBRUARY, MARCH = (datetime(2027, month, 15, tzinfo=UTC) for month in (1, 2, 3))
BY_SESSION = ("--column=Checkout Session ID", "--field=bookshop.Payment.paid_by")


def reconcile(stand_in, *arguments):
    """The export has a session's payment in the row of that session, so its intent gets no second row."""

    def list_exported(kind, **fields):
        return [each for each in stand_in.all(kind, **fields) if each not in stand_in.session_intents.values()]

    return stripe_export.reconcile(Mock(all=list_exported), *arguments)


def assert_order(status, *, shipments):
    assert (Order.objects.get().status, Shipment.objects.count()) == (status, shipments)


def run_and_disconnect(function):
    try:
        return function()
    finally:
        connections.close_all()


def test_the_form_has_a_key_which_an_invalid_choice_does_not_use_up(shop):
    assert b"_idempotency_key" in shop.browser.get("/bookshop/").content
    assert b"Select a valid choice" in shop.submit("yacht").content
    assert shop.start()["mode"] == "payment"


def test_a_double_click_gets_the_redirect_to_the_same_session(shop, monkeypatch):
    is_calling, is_waiting = Event(), Event()

    def answer_after_second_click():
        is_calling.set()
        is_waiting.wait(10)

    def let_first_click_finish(seconds):
        is_waiting.set()
        first.result()

    shop.stripe.before_answer = answer_after_second_click
    monkeypatch.setattr(claim_or_replay, "sleep", let_first_click_finish)
    with ThreadPoolExecutor() as pool:
        first = pool.submit(run_and_disconnect, shop.start)
        assert is_calling.wait(30)
        assert shop.start() == first.result()
    assert is_waiting.is_set()
    assert shop.stripe.posts == ["session"]


def test_a_lost_answer_is_recovered_although_the_clock_and_the_price_have_changed(shop, monkeypatch):
    shop.stripe.faults["session"] = ["lost answer"]
    assert shop.submit().status_code == 503
    monkeypatch.setattr(shop.checkout, "time", Mock(time=lambda: time.time() + 600))
    monkeypatch.setitem(PRICES, "book", 2500)
    recover_operations(after=timedelta(minutes=10))
    assert shop.start()["id"] == Payment.objects.get().session


def test_a_session_that_stays_unanswered_until_it_expires_reopens_its_order(shop):
    shop.stripe.faults["session"] = ["lost request"]
    shop.submit()
    shop.stripe.clock_offset = 7 * 3600
    recover_operations(after=timedelta(hours=7))
    assert_order("open", shipments=0)


@pytest.mark.parametrize("fault", [error(400, "resource_missing"), "saved 500", "saved 500 without effect"], ids=str)
def test_a_refused_session_is_logged_and_leads_to_the_page_of_the_failed_order(shop, caplog, fault):
    shop.stripe.faults["session"] = [fault]
    assert b"has failed" in shop.browser.get(shop.submit()["Location"]).content
    assert_order("open", shipments=0)
    assert "Stripe has refused a request" in caplog.text


def press_pay(shop):
    """Pay from the page of the order, under a new key. Return where that leads."""
    page = shop.browser.get(f"/bookshop/orders/{Order.objects.get().pk}/").content.decode()
    action = re.search(r'action="(.+?)"', page)[1]
    key = re.search(r'name="_idempotency_key" value="(.+?)"', page)[1]
    amount = re.search(r'name="amount" value="(.+?)"', page)[1]
    return shop.browser.post(action, {"_idempotency_key": key, "amount": amount})["Location"]


@pytest.mark.parametrize("in_order", [list, reversed])
def test_a_second_tab_expires_the_first_session_whose_late_event_frees_nothing(shop, caplog, in_order):
    first = shop.start()
    location = press_pay(shop)
    (second,) = shop.stripe.all("checkout.session", status="open")
    assert (first["status"], location) == ("expired", second["url"])
    shop.deliver(shop.stripe.events)
    assert_order("paying", shipments=0)

    shop.stripe.complete(second)
    shop.stripe.complete(second)
    shop.deliver(in_order(shop.stripe.take_events()))
    assert_order("paid", shipments=1)
    assert "ERROR" not in caplog.text
    assert reconcile(shop.stripe, *BY_SESSION) == 0


def test_no_session_begins_for_an_order_whose_debit_is_pending(shop):
    session = shop.start()
    shop.stripe.complete(session, "unpaid")
    assert press_pay(shop) == f"{session['success_url']}?old-tab"
    assert_order("paying", shipments=0)
    assert shop.stripe.posts == ["session"]


@pytest.mark.parametrize("fault", [BUSY, "lost request"], ids=str)
def test_no_session_begins_unless_stripe_has_expired_the_one_before(shop, fault):
    session = shop.start()
    shop.stripe.faults["expire"] = [fault]
    assert press_pay(shop) == f"{session['success_url']}?old-tab"
    assert shop.stripe.all("checkout.session") == [session]


def test_a_session_that_only_saves_a_card_pays_for_nothing(shop):
    shop.stripe.complete(shop.start() | {"mode": "setup"}, "no_payment_required")
    shop.deliver()
    assert_order("paying", shipments=0)


def test_a_second_payment_for_an_order_is_reported(shop, caplog):
    session = shop.start()
    from_elsewhere = shop.stripe.add("checkout.session", session, amount_total=2000)
    shop.stripe.complete(session)
    shop.stripe.complete(from_elsewhere)
    shop.deliver()
    assert_order("paid", shipments=1)
    assert f"Refund {from_elsewhere['id']}" in caplog.text
    assert reconcile(shop.stripe, *BY_SESSION) == 3


def test_a_delayed_payment_is_fulfilled_once_when_it_succeeds(shop):
    session = shop.start()
    shop.stripe.complete(session, "unpaid")
    shop.deliver()
    assert_order("paying", shipments=0)
    for _ in range(2):
        shop.stripe.change(session, "async_payment_succeeded", payment_status="paid")
    shop.deliver()
    assert_order("paid", shipments=1)


@pytest.mark.parametrize(
    ("event", "payment_status", "status", "shipments"),
    [("async_payment_succeeded", "paid", "paid", 1), ("async_payment_failed", "unpaid", "open", 0)],
)
def test_a_late_event_does_not_move_an_order_back(shop, event, payment_status, status, shipments):
    session = shop.start()
    shop.stripe.complete(session, "unpaid")
    shop.stripe.change(session, event, payment_status=payment_status)
    shop.deliver(reversed(shop.stripe.take_events()))
    assert_order(status, shipments=shipments)


def test_an_expired_session_reopens_its_order(shop):
    shop.stripe.change(shop.start(), "expired", status="expired")
    shop.deliver()
    assert_order("open", shipments=0)


@pytest.mark.parametrize("payment_status", ["paid", "no_payment_required"])
def test_the_success_page_fulfils_once_even_after_all_keys_are_gone(shop, payment_status):
    session = shop.start()
    shop.stripe.complete(session, payment_status)
    for _ in range(2):
        assert b"is paid" in shop.browser.get(session["success_url"]).content
        shop.deliver(shop.stripe.events)
        with connection.cursor() as cursor:
            cursor.execute(f"DELETE FROM {IdempotencyKey._meta.db_table}")
    assert_order("paid", shipments=1)


@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")
def test_two_success_pages_and_the_webhook_at_once_get_200_and_fulfil_once(shop):
    session = shop.start()
    shop.stripe.complete(session)
    all_three = Barrier(3, timeout=20)

    def lock_together(execute, sql, *arguments):
        if "bookshop_order" in sql and "FOR UPDATE" in sql and get_ident() not in locks:
            all_three.wait()
            locks.append(get_ident())
        return execute(sql, *arguments)

    def race(function):
        with connection.execute_wrapper(lock_together):
            run_and_disconnect(function)

    def open_page():
        assert b"is paid" in shop.browser.get(session["success_url"]).content

    locks = []
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(race, [open_page, open_page, shop.deliver]))
    assert len(locks) == 3
    assert_order("paid", shipments=1)


@pytest.mark.parametrize("faults", [[], [BUSY]], ids=["unpaid", "Stripe fails"])
def test_the_success_page_fulfils_nothing_unless_stripe_confirms_it(shop, faults):
    session = shop.start()
    shop.stripe.faults["retrieve"] = [*faults]
    assert b"waiting" in shop.browser.get(session["success_url"]).content
    assert_order("paying", shipments=0)


def test_only_its_owner_sees_an_order(shop):
    page = shop.start()["success_url"]
    shop.browser.force_login(User.objects.create(username="bob"))
    assert shop.browser.get(page).status_code == 404
    shop.browser.logout()
    assert "login" in shop.browser.get(page)["Location"]


@pytest.mark.parametrize(
    ("invoices", "paid_until"),
    [
        ({"create": [(0, JANUARY)]}, None),
        ({"create": [(0, JANUARY)], "update": [(2000, FEBRUARY)]}, FEBRUARY),
        ({"cycle": [(2000, FEBRUARY)], "create": [(2000, JANUARY)]}, FEBRUARY),
        ({"create": [(2000, JANUARY)], "update": [(-1000, JANUARY), (1500, JANUARY)]}, JANUARY),
        ({"cycle": [(100, JANUARY)] * 10 + [(2000, MARCH)]}, MARCH),
    ],
    ids=["trial", "trial ended early", "out of order", "other plan", "many lines"],
)
def test_a_subscription_lasts_as_long_as_it_is_paid_although_events_repeat(shop, invoices, paid_until):
    shop.stripe.complete(shop.start("club"))
    for reason, lines in invoices.items():
        shop.stripe.change(shop.stripe.pay_invoice(f"subscription_{reason}", *lines), "paid")
    shop.deliver()
    assert Payment.objects.get().paid_until == paid_until
    assert_order("paid", shipments=0)
    assert reconcile(shop.stripe, *BY_SESSION) == reconcile(shop.stripe, "--step=charge") == 0


def test_other_sales_are_logged_and_like_thin_events_change_nothing(shop, caplog):
    shop.start()
    shop.stripe.complete(shop.stripe.add("checkout.session", {}, amount_total=500))
    shop.stripe.pay_invoice("subscription_cycle", (2000, JANUARY))
    shop.deliver()
    assert caplog.text.count("belongs to no order") == 2
    shop.deliver([{"id": "evt_thin", "object": "v2.core.event", "type": "v1.invoice.paid", "livemode": False}])
    assert_order("paying", shipments=0)
