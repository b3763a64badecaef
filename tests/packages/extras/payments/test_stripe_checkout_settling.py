"""The guide to Checkout: payments that stay open, a changed cart, and disputes."""

from datetime import UTC, datetime, timedelta

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db.models import F

from example_project.bookshop.models import Order, Payment, Shipment

from .stripe_stand_in import error

pytestmark = pytest.mark.full


def run_job(**age):
    Payment.objects.update(begun_at=F("begun_at") - timedelta(**age))
    call_command("settle_bookshop")


def read_status():
    return Order.objects.get().status


def change(shop, product):
    return shop.browser.post(f"/bookshop/orders/{Order.objects.get().pk}/change/", {"product": product})


def test_the_job_expires_a_left_session_only_after_an_hour(shop):
    session = shop.start()
    run_job(minutes=59)
    assert (session["status"], read_status()) == ("open", "paying")
    run_job(minutes=2)
    assert (session["status"], read_status()) == ("expired", "open")


def test_the_job_ships_an_order_whose_events_never_come(shop):
    shop.stripe.complete(shop.start())
    run_job()
    assert (read_status(), Shipment.objects.count()) == ("paid", 1)


@pytest.mark.parametrize("product", ["book", "club"])
@pytest.mark.parametrize(("succeeds", "status"), [(True, "paid"), (False, "open")])
def test_the_job_waits_for_a_debit_and_then_records_its_end(shop, caplog, product, succeeds, status):
    session = shop.start(product)
    shop.stripe.complete(session, "unpaid")
    run_job(days=14)
    assert read_status() == "paying"
    shop.stripe.end_debit(session, succeeds)
    run_job()
    assert read_status() == status
    assert len(shop.stripe.all("subscription", status="active")) == (product == "club" and succeeds)
    assert caplog.text.count("ERROR") == (not succeeds)


@pytest.mark.parametrize("product", ["book", "club"])
def test_a_failed_debit_is_reported_once_although_its_events_repeat(shop, caplog, product):
    session = shop.start(product)
    shop.stripe.complete(session, "unpaid")
    shop.stripe.end_debit(session, succeeds=False)
    for _ in range(2):
        shop.stripe.change(session, "async_payment_failed")
        shop.deliver()
        run_job()
    assert caplog.text.count(f"The debit of order {Order.objects.get().pk} has failed") == 1


def test_the_pay_button_of_an_old_tab_leads_to_the_page_of_the_paid_order(shop):
    session = shop.start()
    shop.stripe.complete(session)
    url = f"/bookshop/orders/{Order.objects.get().pk}/pay/"
    response = shop.browser.post(url, {"_idempotency_key": "the-key-of-the-old-tab", "amount": 2000})
    assert (read_status(), shop.stripe.posts) == ("paid", ["session"])
    assert response["Location"] == f"{session['success_url']}?old-tab"
    page = shop.browser.get(response["Location"]).text
    assert ("has charged nothing" in page, "Thank you" in page) == (True, False)


@pytest.mark.parametrize("fault", ["lost request", "lost answer"])
def test_an_order_whose_debit_has_failed_reopens_only_when_its_subscription_is_canceled(shop, fault):
    session = shop.start("club")
    shop.stripe.complete(session, "unpaid")
    shop.stripe.end_debit(session, succeeds=False)
    shop.deliver()
    shop.stripe.faults["delete"] = [fault] * 3
    shop.stripe.faults["retrieve"] = [error(429)]
    run_job()
    assert read_status() == "paying"
    for _ in range(4):
        run_job()
    assert (read_status(), shop.stripe.all("subscription", status="active")) == ("open", [])


def test_an_order_that_stripe_does_not_know_is_logged_and_keeps_no_other_open(shop, caplog):
    order = Order.objects.create(pk="0", owner=shop.user, product="book", amount=2000)
    Payment.objects.create(order=order, product="book", amount=2000, session="cs_unknown")
    shop.stripe.complete(shop.start())
    run_job()
    assert Shipment.objects.count() == 1
    assert "The payment of order 0 could not be settled" in caplog.text


def test_the_job_reports_a_debit_that_is_still_open_after_21_days(shop, caplog):
    shop.stripe.complete(shop.start(), "unpaid")
    run_job(days=20)
    assert "has been paying since" not in caplog.text
    run_job(days=1, minutes=1)
    assert "has been paying since" in caplog.text


def test_the_job_reports_an_attempt_without_a_session_after_a_day_and_leaves_it(shop, caplog):
    shop.stripe.faults["session"] = ["lost answer"]
    shop.submit()
    run_job(hours=23)
    assert "has been paying since" not in caplog.text
    run_job(hours=2)
    assert "has been paying since" in caplog.text
    assert read_status() == "paying"


def test_the_job_records_a_paid_invoice_whose_event_is_lost_and_skips_those_of_other_sales(shop, caplog):
    shop.start("club")
    end = datetime(2027, 2, 15, tzinfo=UTC)
    shop.stripe.pay_invoice("subscription_cycle", (2000, end))
    shop.stripe.pay_invoice("subscription_cycle", (2000, end + timedelta(days=28)))["status"] = "open"
    shop.stripe.pay_invoice("manual", (2000, end))["parent"] = None
    call_command("settle_bookshop", "--invoices")
    assert Payment.objects.get().paid_until == end
    assert "ERROR" not in caplog.text


def test_a_change_of_the_cart_expires_the_session_of_the_old_one(shop):
    session = shop.start()
    assert b"Change the order" in shop.browser.get(session["success_url"]).content
    assert change(shop, "club").status_code == 302
    assert (session["status"], Order.objects.get().product) == ("expired", "club")


@pytest.mark.parametrize("payment_status", ["paid", "unpaid", None], ids=["paid", "debit", "Stripe fails"])
def test_the_cart_stays_while_its_session_is_paid_or_may_be_paid(shop, payment_status):
    session = shop.start()
    if payment_status:
        shop.stripe.complete(session, payment_status)
    else:
        shop.stripe.faults["expire"] = [error(429)]
    response = change(shop, "club")
    assert (response.status_code, Order.objects.get().product) == (409, "book")
    assert b"cannot be changed" in response.content


def test_an_invalid_change_or_that_of_a_stranger_expires_nothing(shop):
    session = shop.start()
    assert change(shop, "month").status_code == 400
    shop.browser.force_login(User.objects.create(username="bob"))
    assert change(shop, "club").status_code == 404
    assert session["status"] == "open"


def test_a_debit_that_comes_back_is_reported_and_its_order_stays_paid(shop, caplog):
    session = shop.start()
    shop.stripe.complete(session, "unpaid")
    shop.stripe.end_debit(session, succeeds=True)
    shop.stripe.dispute(shop.stripe.objects[session["payment_intent"]])
    shop.deliver()
    assert f"The payment {session['payment_intent']} is disputed" in caplog.text
    assert read_status() == "paid"
