"""Staff find a customer's order and payment in the example's admin, refund it, and correct a mistyped charge id."""

from __future__ import annotations

from uuid import uuid4

import pytest
from django.conf import settings
from django.contrib.auth.models import Permission, User
from django.test import Client

from example_project.bookshop import models as bookshop
from example_project.demo.processor import ProcessorServer
from example_project.payments import gateway, orders
from example_project.payments.models import Order, Payment
from example_project.storefront import models as storefront
from tests.support.processes.browser import browsing
from tests.support.processes.servers import served


@pytest.fixture(scope="module")
def bank():
    with ProcessorServer() as processor:
        yield processor


@pytest.fixture(scope="module")
def opened(django_db_setup, django_db_blocker, bank, tmp_path_factory):
    environment = {"DJANGO_SETTINGS_MODULE": "tests.support.sites.admin_settings", "PROCESSOR_URL": bank.url}
    with (
        django_db_blocker.unblock(),
        served(environment, workers=1) as api,
        browsing(api.url, tmp_path_factory.mktemp("profile")) as opened,
    ):
        yield opened


@pytest.fixture
def ann(committed_on_server):
    return User.objects.create(username="ann", last_name="Miller")


@pytest.fixture
def payment(ann, bank, settings):
    settings.PROCESSOR_URL = bank.url
    Order.objects.create(owner=User.objects.create(username="bob"), amount=8_00)
    order, attempt = Order.objects.create(owner=ann, amount=20_00), str(uuid4())
    orders.begin(order.pk, attempt)
    orders.book(order.pk, attempt, gateway.charge(str(order.pk), 20_00, "good", key=attempt, timeout=60)["id"], 20_00)
    return Payment.objects.get()


@pytest.fixture
def browser(ann, opened):
    opened.resize(1280, 900)
    log_in(opened, User.objects.create(username="staff", is_staff=True, is_superuser=True))
    return opened


def log_in(browser, user):
    client = Client()
    client.force_login(user)
    browser.log_in(client.cookies[settings.SESSION_COOKIE_NAME].value)


def read(browser):
    return browser.one("#content").text


def list_links(browser):
    return [link.text for link in browser.all("#content a")]


def submit(browser, name, value):
    field = browser.one(f"#content [name={name}]")
    field.clear()
    field.send_keys(value)
    browser.follow()


def test_staff_get_from_a_name_to_the_order_and_its_payment_and_back(browser, payment):
    for rows in ("payment", "order"):
        browser.open(f"/admin/payments/{rows}/")
        submit(browser, "q", "Miller")
        assert len(browser.all("#result_list tbody tr")) == 1
    browser.follow(browser.link(str(payment.order_id)))
    browser.follow(browser.link("paid"))
    assert browser.path == f"/admin/payments/payment/{payment.pk}/change/"
    browser.follow(browser.one(".field-link_to_order a"))
    assert browser.path == f"/admin/payments/order/{payment.order_id}/change/"
    browser.follow(browser.one(".field-link_to_customer a"))
    assert [cell.text for cell in browser.all("#result_list .field-id")] == [str(payment.order_id)]


def test_no_two_entries_of_the_admin_have_one_name(browser):
    browser.open("/admin/")
    names = [link.text for link in browser.all("#content-main th[scope=row] a")]
    assert len([name for name in names if name.lower().endswith("payments")]) >= 4
    assert len(set(names)) == len(names)


def test_each_page_shows_what_was_refunded_and_offers_a_refund_only_of_the_rest(browser, payment, ann):
    of_payments = ["/admin/payments/payment/", f"/admin/payments/payment/{payment.pk}/change/"]
    of_orders = ["/admin/payments/order/", f"/admin/payments/order/{payment.order_id}/change/"]
    for total, words, is_left in (("500", "5.00 EUR refunded", True), ("2000", "20.00 EUR refunded", False)):
        browser.open(of_payments[0])
        browser.follow(browser.one(".field-link_to_refund a"))
        submit(browser, "total", total)
        assert bool(browser.all("[value=Refund]")) == is_left
        for page in of_payments + of_orders:
            browser.open(page)
            assert words in read(browser), page
            assert ("Refund" in list_links(browser)) == (is_left and page in of_payments), page
    log_in(browser, ann)
    browser.open(f"/orders/{payment.order_id}/")
    assert "refunded 20.00 EUR" in browser.one("body").text


def test_no_refund_is_offered_without_the_permission_or_while_one_is_unfinished(browser, payment):
    def is_offered(user):
        log_in(browser, user)
        browser.open("/admin/payments/payment/")
        return "Refund" in list_links(browser)

    viewer = User.objects.create(username="viewer", is_staff=True)
    viewer.user_permissions.set(Permission.objects.filter(codename="view_payment"))
    staff = User.objects.get(username="staff")
    assert [is_offered(viewer), is_offered(staff)] == [False, True]
    payment.refunds.create(amount=5_00, attempt="unfinished")
    assert not is_offered(staff)
    assert "5.00 EUR being refunded" in read(browser)


def test_staff_correct_a_mistyped_charge_id_and_can_then_refund(browser, payment):
    Payment.objects.update(charge="ch_mistyped")
    browser.open(f"/admin/payments/payment/{payment.pk}/change/")
    submit(browser, "charge", "ch_mistyped_again")
    assert "no paid or pending charge" in read(browser)
    submit(browser, "charge", payment.charge)
    browser.follow(browser.one(".field-link_to_refund a"))
    submit(browser, "total", "2000")
    assert [refund["amount"] for refund in gateway.list_refunds(payment.charge)] == [20_00]


def test_the_recipes_for_stripe_find_a_payment_by_its_customer_and_show_its_refunds(browser, ann):
    book = bookshop.Order.objects.create(owner=ann, product="book", amount=2000)
    bookshop.Payment.objects.create(order=book, product="book", amount=2000, status="paid")
    order = storefront.Order.objects.create(owner=ann, items=[], amount=2000)
    storefront.Payment.objects.create(order=order, amount=2000, status="paid", intent="pi_1")
    for amount, status in ((500, "succeeded"), (300, "pending"), (100, "failed")):
        order.refunds.create(id=status, amount=amount, status=status)
    for app, status in (("bookshop", "paid"), ("storefront", "paid, 500 refunded, 300 being refunded")):
        browser.open(f"/admin/{app}/payment/?q=Miller")
        assert status in browser.one("#result_list").text.lower()
        browser.follow(browser.one("#result_list tbody a"))
        assert browser.one(".field-name_customer .readonly").text == "ann"
        assert status in read(browser).lower()
