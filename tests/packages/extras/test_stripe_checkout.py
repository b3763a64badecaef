"""The guide to Checkout and subscriptions."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from threading import Barrier, Event, get_ident
from unittest.mock import Mock

import pytest
from celery.exceptions import Retry
from django.contrib.auth.models import User
from django.db import connection, connections
from django.db.models import F
from stripe import StripeError

from django_idempotency.claims import claiming
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined, NotExecuted
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.storage.ages import claims_in_flight
from django_idempotency.testing.operations import let_time_pass, recover_operations, run_operation
from example_project.bookshop.models import Credit, Order, Shipment

from . import stripe_export
from .stripe_stand_in import error

pytestmark = pytest.mark.full

BUSY = error(429, "rate_limit")
JANUARY, FEBRUARY, MARCH = (datetime(2027, month, 15, tzinfo=timezone.utc) for month in (1, 2, 3))
BY_SESSION = ("--column=Checkout Session ID", "--field=bookshop.Order.paid_by")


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
    monkeypatch.setattr(claiming, "sleep", let_first_click_finish)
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
    monkeypatch.setattr(shop.checkout, "PRICE", 2500)
    recover_operations(after=timedelta(minutes=10))
    assert shop.start()["id"] == Order.objects.get().session


def test_a_session_that_stays_unanswered_until_it_expires_fails_its_order(shop):
    shop.stripe.faults["session"] = ["lost request"]
    shop.submit()
    shop.stripe.clock_offset = 7 * 3600
    recover_operations(after=timedelta(hours=7))
    assert_order("failed", shipments=0)


@pytest.mark.parametrize("fault", [error(400, "resource_missing"), "saved 500", "saved 500 without effect"], ids=str)
def test_a_refused_session_is_logged_and_leads_to_the_page_of_the_failed_order(shop, caplog, fault):
    shop.stripe.faults["session"] = [fault]
    assert b"has failed" in shop.browser.get(shop.submit()["Location"]).content
    assert "Stripe has refused a request" in caplog.text


def press_pay(shop):
    """Pay from the page of the order, under a new key. Return where that leads."""
    page = shop.browser.get(f"/bookshop/orders/{Order.objects.get().pk}/").content.decode()
    action = re.search(r'action="(.+?)"', page)[1]
    key = re.search(r'name="_idempotency_key" value="(.+?)"', page)[1]
    return shop.browser.post(action, {"_idempotency_key": key})["Location"]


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
    assert press_pay(shop) == session["success_url"]
    assert_order("paying", shipments=0)
    assert shop.stripe.posts == ["session"]


@pytest.mark.parametrize("fault", [BUSY, "lost request"], ids=str)
def test_no_session_begins_unless_stripe_has_expired_the_one_before(shop, fault):
    session = shop.start()
    shop.stripe.faults["expire"] = [fault]
    assert press_pay(shop) == session["success_url"]
    assert shop.stripe.all("checkout.session") == [session]


def test_a_saved_card_is_not_charged_while_a_session_can_be_paid(shop):
    shop.start()
    answer = run_operation(shop.checkout.charge_promptly, order=Order.objects.get().pk, customer="cus_1", card="card")
    assert (answer.status, shop.stripe.posts) == (409, ["session"])


def test_a_session_that_only_saves_a_card_pays_for_nothing(shop):
    shop.stripe.complete(shop.start() | {"mode": "setup"}, "no_payment_required")
    shop.deliver()
    assert_order("paying", shipments=0)


def test_a_second_payment_for_an_order_is_reported(shop, caplog):
    session = shop.start()
    from_elsewhere = shop.stripe.add("checkout.session", session)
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
    [("async_payment_succeeded", "paid", "paid", 1), ("async_payment_failed", "unpaid", "failed", 0)],
)
def test_a_late_event_does_not_move_an_order_back(shop, event, payment_status, status, shipments):
    session = shop.start()
    shop.stripe.complete(session, "unpaid")
    shop.stripe.change(session, event, payment_status=payment_status)
    shop.deliver(reversed(shop.stripe.take_events()))
    assert_order(status, shipments=shipments)


def test_an_expired_session_fails_its_order(shop):
    shop.stripe.change(shop.start(), "expired", status="expired")
    shop.deliver()
    assert_order("failed", shipments=0)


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
    assert Order.objects.get().paid_until == paid_until
    assert_order("paid", shipments=0)
    assert reconcile(shop.stripe, *BY_SESSION) == reconcile(shop.stripe, "--step=charge") == 0


def test_other_sales_are_logged_and_like_thin_events_change_nothing(shop, caplog):
    shop.start()
    shop.stripe.complete(shop.stripe.add("checkout.session", {}))
    shop.stripe.pay_invoice("subscription_cycle", (2000, JANUARY))
    for name in ("pays", "renews", "of a session"):
        shop.stripe.advance(shop.stripe.add("payment_intent", {"metadata": {name: "unknown"}}), "succeeded")
    shop.deliver()
    assert caplog.text.count("belongs to no order") == 4
    shop.deliver([{"id": "evt_thin", "object": "v2.core.event", "type": "v1.invoice.paid", "livemode": False}])
    assert not Credit.objects.exists()
    assert_order("paying", shipments=0)


@pytest.fixture
def queue_renewal(shop, worker):
    order = Order.objects.create(owner=shop.user, product="club")
    task = worker.app.tasks["example_project.bookshop.checkout.renew"]
    return lambda card="card": task.delay(order=order.pk, month="2027-01", customer="cus_1", card=card)


@pytest.mark.parametrize("delay", [timedelta(minutes=6), timedelta(hours=11)], ids=str)
def test_a_renewal_is_due_a_second_after_a_429_and_survives_a_slow_queue(shop, worker, queue_renewal, delay):
    shop.stripe.faults["payment_intent"] = [BUSY]
    queue_renewal()
    with pytest.raises(Retry) as retry:
        worker.work()
    assert retry.value.when == 1
    let_time_pass("default", delay)
    worker.work()
    shop.deliver()
    assert [each["id"] for each in shop.stripe.all("payment_intent")] == [Credit.objects.get().paid_by]


def test_a_month_is_not_charged_again_after_its_key_is_gone(shop, worker, queue_renewal):
    for _ in range(2):
        queue_renewal()
        worker.work()
        with connection.cursor() as cursor:
            cursor.execute(f"DELETE FROM {IdempotencyKey._meta.db_table}")
    assert shop.stripe.posts == ["payment_intent"]


def test_a_declined_renewal_fails_its_task_and_credits_nothing(shop, worker, queue_renewal):
    queue_renewal("declined")
    with pytest.raises(Declined):
        worker.work()
    assert not Credit.objects.exists()
    assert reconcile(shop.stripe, "--step=charge") == 0


@pytest.mark.parametrize(
    ("fault", "minutes", "intents", "status"),
    [
        (BUSY, 2, ["succeeded"], "paid"),
        (BUSY, 6, [], "failed"),
        ("lost answer", 6, ["succeeded"], "paid"),
        ("lost answer", 7 * 60, ["canceled"], "failed"),
        ("lost request", 7 * 60, ["canceled"], "failed"),
    ],
)
def test_a_purchase_is_charged_promptly_or_not_at_all(shop, fault, minutes, intents, status):
    order = Order.objects.create(owner=shop.user, product="book")
    shop.stripe.faults["payment_intent"] = [fault]
    with pytest.raises((StripeError, NotExecuted)):
        run_operation(shop.checkout.charge_promptly, order=order.pk, customer="cus_1", card="card")
    Order.objects.update(created_at=F("created_at") - timedelta(minutes=minutes))
    recover_operations(after=timedelta(minutes=minutes))
    assert [each["status"] for each in shop.stripe.all("payment_intent")] == intents
    assert_order(status, shipments=intents.count("succeeded"))
    if intents:
        assert reconcile(shop.stripe, "--step=authorize") == 0


@pytest.mark.parametrize("faults", [[], [BUSY, BUSY], ["saved 500"]], ids=["at once", "in an outage", "by its event"])
def test_a_capture_that_is_given_up_releases_the_hold_on_the_card(shop, faults):
    order = Order.objects.create(owner=shop.user, product="book")
    shop.stripe.faults = {"capture": [BUSY], "cancel": [*faults]}
    with pytest.raises(NotExecuted):
        run_operation(shop.checkout.charge_promptly, order=order.pk, customer="cus_1", card="card")
    for _ in range(3):
        let_time_pass("default", timedelta(hours=2))
        list(sweep("default", limit=1))
        shop.deliver()
    assert [each["status"] for each in shop.stripe.all("payment_intent")] == ["canceled"]
    assert_order("failed", shipments=0)
    assert not claims_in_flight("default").exists()
