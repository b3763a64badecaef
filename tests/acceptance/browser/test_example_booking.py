"""In each app of the example, staff find an unpaid order or payout, and book its transfer from its row."""

import pytest
from django.apps import apps
from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client
from selenium.webdriver.common.keys import Keys

from example_project.bookshop import models as bookshop, orders as bookshop_orders
from example_project.demo.processor import ProcessorServer
from tests.packages.extras.payments.checkout_stand_in import CheckoutStandIn

from .example_helpers import PRICE, add_unpaid, browse_example
from .form_helpers import click_until_another_page_comes

APPS = ["payments", "bookshop", "storefront", "payouts"]


@pytest.fixture(scope="module")
def opened(django_db_setup, django_db_blocker, tmp_path_factory):
    with (
        django_db_blocker.unblock(),
        ProcessorServer() as bank,
        CheckoutStandIn() as stripe,
        browse_example(bank, stripe, tmp_path_factory) as opened,
    ):
        yield opened


@pytest.fixture
def browser(committed_on_server, opened):
    client = Client()
    client.force_login(User.objects.create(username="staff", is_staff=True, is_superuser=True))
    opened.resize(1280, 900)
    opened.prefer("light")
    opened.log_in(client.cookies[settings.SESSION_COOKIE_NAME].value)
    return opened


@pytest.fixture
def ann(browser):
    return User.objects.create(username="ann", first_name="Ann", last_name="Lee")


def list_payments(app):
    return list(apps.get_model(app, "Payment").objects.values_list("amount", "status"))


def tab_to(browser, selector):
    wanted = browser.one(selector)
    assert any(browser.tab() == wanted for _ in range(80)), f"The keyboard does not reach {selector}."


def open_form(browser, app, unpaid):
    browser.open(f"/admin/{app}/payment/add/?{unpaid._meta.model_name}={unpaid.pk}")
    for field in browser.all("[name=received_amount]"):
        field.send_keys("20")


def read_messages(browser):
    return [message.text for message in browser.all(".messagelist .success")]


@pytest.mark.parametrize(("width", "scheme"), [(390, "dark"), (1280, "light")])
@pytest.mark.parametrize("app", APPS)
def test_staff_find_what_is_unpaid_and_book_it_by_the_keyboard(browser, ann, tmp_path, app, width, scheme):
    def look(name, own_part):
        browser.picture(tmp_path / f"{name}.png", height=900)
        assert browser.ask("return document.documentElement.scrollWidth") <= width
        assert (browser.list_hidden(f"{own_part} :is(td, dd)"), browser.barriers(own_part)) == ([], [])

    add_unpaid(app, User.objects.create(username="bob"))
    unpaid = add_unpaid(app, ann)
    typed, name = (str(unpaid.payee.pk), str(unpaid.payee)) if app == "payouts" else ("Ann Lee", "Ann Lee (ann)")
    browser.resize(width, 900)
    browser.prefer(scheme)

    browser.open(f"/admin/{app}/payment/add/")
    assert len(browser.all("#result_list tbody tr")) == 2
    tab_to(browser, "#searchbar")
    browser.press(typed)
    browser.follow()
    (row,) = browser.all("#result_list tbody tr")
    assert (name in row.text, "20.00 EUR" in row.text) == (True, True)
    look("list", "#result_list tbody")

    tab_to(browser, ".field-link_to_booking a")
    browser.follow()
    assert {name, "20.00 EUR", str(unpaid.pk)} <= {fact.text for fact in browser.all(".facts dd")}
    assert browser.driver.switch_to.active_element.tag_name == "body", "a second Enter must book nothing"
    look("form", "#payment_form")

    if app != "payouts":
        tab_to(browser, "[name=received_amount]")
        browser.press("20")
    tab_to(browser, "[name=_save]")
    browser.follow()
    (message,) = read_messages(browser)
    assert [words for words in ("booked", name, "20.00 EUR") if words not in message] == []
    assert apps.get_model(app, "Payment").objects.get() == type(unpaid).objects.get(pk=unpaid.pk).payment
    look("booked", ".messagelist")

    browser.open(f"/admin/{app}/payment/add/")
    assert name not in browser.one("#result_list").text


@pytest.mark.parametrize("app", APPS)
def test_a_double_click_books_once_and_says_booked(browser, ann, tmp_path, app):
    open_form(browser, app, add_unpaid(app, ann))
    click_until_another_page_comes(browser, "[name=_save]")
    browser.look(tmp_path, "twice")
    assert "is booked" in read_messages(browser)[0]
    assert list_payments(app) == [(PRICE, "paid")]


def test_two_payouts_in_a_row_are_both_booked_although_nothing_is_typed(browser, ann):
    for _ in range(2):
        add_unpaid("payouts", ann)
    browser.open("/admin/payouts/payout/?paid=no")
    for _ in range(2):
        browser.follow(browser.link("Book a transfer"))
        browser.follow(browser.one("[name=_save]"))
        assert len(browser.all(".messagelist li")) == len(read_messages(browser)) == 1
        browser.ask("window.isLeft = true; history.go(-2)")
        browser.arrive()
        browser.driver.refresh()
    assert list_payments("payouts") == [(PRICE, "paid")] * 2


@pytest.mark.parametrize("app", APPS)
def test_a_second_tab_books_nothing_and_shows_why(browser, ann, tmp_path, app):
    unpaid = add_unpaid(app, ann)
    open_form(browser, app, unpaid)
    old_tab = browser.driver.current_window_handle
    browser.driver.switch_to.new_window("tab")
    open_form(browser, app, unpaid)
    browser.follow(browser.one("[name=_save]"))
    browser.driver.close()
    browser.driver.switch_to.window(old_tab)
    browser.follow(browser.one("[name=_save]"))
    browser.look(tmp_path, "tab")
    assert "booked already" in browser.one(".errorlist").text
    assert (read_messages(browser), list_payments(app)) == ([], [(PRICE, "paid")])


def test_a_transfer_for_the_book_club_needs_paid_until(browser, ann, tmp_path):
    browser.open(f"/admin/bookshop/payment/add/?order={bookshop_orders.place(ann.pk, 'club').pk}")
    browser.one("[name=received_amount]").send_keys("15")
    browser.follow()
    browser.look(tmp_path, "club")
    assert ("required" in browser.one(".field-paid_until .errorlist").text, list_payments("bookshop")) == (True, [])
    browser.one("[name=paid_until_0]").send_keys("2099-02-15")
    browser.one("[name=paid_until_1]").send_keys("12:00", Keys.TAB)
    browser.follow(browser.one("[name=_save]"))
    assert f"{bookshop.Payment.objects.get().paid_until:%Y-%m-%d}" == "2099-02-15"
