"""The bookshop's orders, while staff, old tabs and the shop's other code act on them too."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from threading import Barrier
from unittest.mock import patch
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from django.db import connection, connections
from django.test import Client

from django_idempotency.testing.operations import recover_operations, run_operation
from example_project.bookshop import orders
from example_project.bookshop.models import Order, Payment, Shipment

pytestmark = pytest.mark.full

PAYMENTS = "/admin/bookshop/payment/"


@pytest.fixture
def order(shop):
    return orders.place(shop.user.pk, "book")


@pytest.fixture
def staff(shop):
    browser = Client()
    browser.force_login(User.objects.create(username="sue", is_staff=True, is_superuser=True))
    return browser


def press_pay(shop, order, **fields):
    form = {"amount": order.amount, "_idempotency_key": str(uuid4()), **fields}
    return shop.browser.post(f"/bookshop/orders/{order.pk}/pay/", form)


def pay(shop, order):
    press_pay(shop, order)
    for session in shop.stripe.all("checkout.session", status="open"):
        shop.stripe.complete(session)
    shop.deliver()


def book_transfer(staff, order, /, **fields):
    return staff.post(f"{PAYMENTS}add/", {"order": order.pk, "received_amount": "20", "paid_by": "ref 7", **fields})


def test_the_save_of_an_old_copy_does_not_let_an_order_be_paid_again(shop, order):
    pay(shop, order)
    order.save()
    pay(shop, order)
    assert (shop.stripe.posts, order.status, Shipment.objects.count()) == (["session"], "paid", 1)


def test_the_customer_gets_what_was_paid_for_although_an_old_cart_was_saved_meanwhile(shop):
    old_copy = orders.place(shop.user.pk, "club")
    orders.change_product(old_copy.pk, "book")
    press_pay(shop, Order.objects.get())
    old_copy.save()
    (session,) = shop.stripe.all("checkout.session")
    shop.stripe.complete(session)
    assert "One book, 20.00 €" in shop.browser.get(session["success_url"]).content.decode()
    assert Shipment.objects.count() == 1


def test_the_save_of_an_old_copy_does_not_shorten_a_subscription(shop):
    shop.start("club")
    old_copy = Order.objects.get()
    end = datetime(2027, 2, 15, tzinfo=UTC)
    shop.stripe.pay_invoice("subscription_cycle", (1500, end))
    shop.deliver()
    old_copy.save()
    assert Payment.objects.get().paid_until == end


@pytest.mark.parametrize("shown", ["2000", "", "much"])
def test_a_tab_with_another_amount_gets_409_and_leaves_the_session_of_the_new_cart(shop, order, shown):
    orders.change_product(order.pk, "club")
    press_pay(shop, order, amount=1500)
    response = press_pay(shop, order, amount=shown)
    assert (response.status_code, shop.stripe.posts) == (409, ["session"])
    assert b'name="amount" value="1500"' in response.content


def test_no_session_begins_if_the_cart_changes_between_the_view_and_its_operation(shop, order):
    orders.change_product(order.pk, "club")
    run_operation(shop.checkout.pay_order, order=order.pk, shown=order.amount, site="http://testserver/")
    assert (order.status, shop.stripe.posts) == ("open", [])


def test_a_form_without_an_amount_does_not_end_the_operation_that_its_key_has_begun(shop, order):
    shop.stripe.faults["session"] = ["lost answer"]
    assert press_pay(shop, order, _idempotency_key="the-key-of-this-form").status_code == 503
    shop.browser.post(f"/bookshop/orders/{order.pk}/pay/", {"_idempotency_key": "the-key-of-this-form"})
    assert [answer.status for answer in recover_operations()] == [303]
    assert Payment.objects.get().session


def test_a_transfer_ships_once_and_keeps_the_customer_from_paying(shop, staff, order):
    assert [book_transfer(staff, order).status_code for _ in range(2)] == [302, 200]
    pay(shop, order)
    assert (shop.stripe.posts, order.status, Shipment.objects.count()) == ([], "paid", 1)


def test_a_second_tab_is_not_told_to_return_the_transfer_that_the_first_has_booked(staff, order):
    book_transfer(staff, order)
    assert "booked already" in book_transfer(staff, order).text
    assert Payment.objects.get().amount == 2000


def test_a_transfer_for_an_order_that_a_card_has_paid_is_to_be_returned(shop, staff, order):
    pay(shop, order)
    assert "otherwise return it" in book_transfer(staff, order).text


@pytest.mark.parametrize(
    "fields", [*({"received_amount": typed} for typed in ("15", "2000", "2,000", "")), {"order": "unknown"}], ids=str
)
def test_a_transfer_of_another_amount_or_for_no_order_is_refused(staff, order, fields):
    assert "errorlist" in book_transfer(staff, order, **fields).text
    assert order.status == "open"


def test_a_transfer_is_refused_until_a_debit_has_failed(shop, staff):
    session = shop.start()
    shop.stripe.complete(session, "unpaid")
    order = Order.objects.get()
    assert b"is paid or being paid" in book_transfer(staff, order).content
    shop.stripe.end_debit(session, succeeds=False)
    shop.deliver()
    assert book_transfer(staff, order).status_code == 302


@pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")
def test_of_a_transfer_and_a_press_at_once_only_one_gets_the_order(shop, staff, order):
    both = Barrier(2, timeout=20)

    def race(send):
        locks = []

        def lock_together(execute, sql, *arguments):
            if "bookshop_order" in sql and "FOR UPDATE" in sql and not locks:
                locks.append(both.wait())
            return execute(sql, *arguments)

        try:
            with connection.execute_wrapper(lock_together):
                return send().status_code
        finally:
            connections.close_all()

    with ThreadPoolExecutor(2) as pool:
        transfer, press = pool.map(race, [lambda: book_transfer(staff, order), lambda: press_pay(shop, order)])
    assert press == 303
    assert (transfer, order.status, shop.stripe.posts) in [(302, "paid", []), (200, "paying", ["session"])]


def test_staff_can_find_and_read_a_payment_but_neither_change_nor_delete_it(shop, staff, order):
    press_pay(shop, order)
    page = f"{PAYMENTS}{Payment.objects.get().pk}/"
    assert page in staff.get(PAYMENTS, {"q": order.pk}).content.decode()
    assert staff.get(f"{page}change/").status_code == 200
    assert [staff.post(f"{page}{action}/", {"post": "yes"}).status_code for action in ("change", "delete")] == [403] * 2


def test_a_paid_session_that_finds_no_payment_is_reported_and_closes_its_order(shop, caplog):
    session = shop.start()
    Payment.objects.all().delete()
    shop.stripe.complete(session)
    shop.stripe.complete(session)
    shop.deliver()
    assert caplog.text.count("ERROR") == caplog.text.count(f"was paid by {session['id']}") == 1
    pay(shop, Order.objects.get())
    assert (shop.stripe.posts, Shipment.objects.count()) == (["session"], 0)


def test_a_paid_invoice_that_finds_no_payment_is_reported(shop, caplog):
    shop.start("club")
    Payment.objects.all().delete()
    invoice = shop.stripe.pay_invoice("subscription_cycle", (1500, datetime(2027, 2, 15, tzinfo=UTC)))
    shop.deliver()
    assert f"The invoice {invoice['id']} is paid" in caplog.text


def test_a_session_whose_payment_was_deleted_during_its_call_is_reported(shop, caplog):
    shop.stripe.faults["session"] = ["lost answer"]
    shop.submit()
    Payment.objects.all().delete()
    recover_operations()
    assert "has lost the payment of its session" in caplog.text


def test_no_session_begins_for_a_payment_that_was_deleted_after_the_first_step(shop):
    with patch.object(shop.checkout, "describe_session", side_effect=RuntimeError):
        assert shop.submit().status_code == 503
    Payment.objects.all().delete()
    assert ([answer.status for answer in recover_operations()], shop.stripe.posts) == ([303], [])
