"""Every list and every form of every app of the example, on a laptop and on a telephone, with a double click.

The walk finds the pages by itself. A new list needs a row in ``fill_shop``, and a new field a value in ``type_into``.
"""

import re
from collections import Counter
from urllib.parse import urlsplit
from uuid import uuid4

import httpx
import pytest
from django.apps import apps
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.test import Client
from django.utils.text import slugify

from example_project.bookshop import models as bookshop
from example_project.demo.processor import ProcessorServer
from example_project.payments import gateway, orders
from example_project.payments.factories import (
    AccountFactory,
    AuthorisedCardPaymentFactory,
    RefundFactory,
    SubscriptionFactory,
)
from example_project.payouts import models as payouts
from example_project.storefront import models as storefront
from tests.packages.extras.payments.checkout_stand_in import CheckoutStandIn
from tests.support.timing.waiting import eventually

from .example_helpers import PRICE, add_unpaid, browse_example, ids
from .form_helpers import click_until_another_page_comes

APPS = [app.label for app in apps.get_app_configs() if app.name.startswith("example_project.")]
WIDTHS = (1280 - 15, 390)  # The browser of the tests hides its scrollbar.
IN_CENTS = re.compile(rf"\bcents\b|(?<![\w.-]){PRICE}(?![\w.-])")
FORMS = "form[method=post]:not(#logout-form, #changelist-form)"
BUTTONS = f"{FORMS} :is([name=_save], button:not([name], [type=button]), [type=submit]:not([name]))"


@pytest.fixture(scope="module")
def bank():
    with ProcessorServer() as processor:
        yield processor


@pytest.fixture(scope="module")
def stripe():
    with CheckoutStandIn() as stand_in:
        yield stand_in


@pytest.fixture(scope="module")
def opened(django_db_setup, django_db_blocker, bank, stripe, tmp_path_factory):
    with django_db_blocker.unblock(), browse_example(bank, stripe, tmp_path_factory) as opened:
        yield opened


@pytest.fixture
def user(committed_on_server, opened, bank, settings):
    """A customer with long names, who is staff too."""
    settings.PROCESSOR_URL = bank.url
    names = {"username": "customer-0b96e9c5c8a54", "first_name": "Maximiliane", "last_name": "Featherstonehaugh"}
    user = User.objects.create(pk=next(ids), **names, email="m96@example.com", is_staff=True, is_superuser=True)
    client = Client()
    client.force_login(user)
    opened.log_in(client.cookies[settings.SESSION_COOKIE_NAME].value)
    return user


def fill_shop(user):
    """Give each list a row, with ids as long as real ones."""
    account = AccountFactory(owner=user)
    reference = f"order-{next(ids)}-{uuid4()}"
    RefundFactory(charge__account=account, charge__amount=PRICE, charge__reference=reference, amount=PRICE)
    AuthorisedCardPaymentFactory(account=account, amount=PRICE, reference=reference)
    SubscriptionFactory(account=account, amount=PRICE)
    order, attempt = add_unpaid("payments", user), str(uuid4())
    orders.begin(order.pk, attempt)
    orders.book(order.pk, attempt, gateway.charge(str(order.pk), PRICE, "good", key=attempt, timeout=60)["id"], PRICE)

    paid = {"amount": PRICE, "status": "paid"}
    session = f"cs_live_{next(ids)}".ljust(66, "b")
    order = add_unpaid("bookshop", user)
    bookshop.Payment.objects.create(order=order, product="club", session=session, paid_by=session, **paid)
    order = add_unpaid("storefront", user)
    storefront.Payment.objects.create(order=order, intent=f"pi_{next(ids)}".ljust(27, "c"), **paid)
    order.refunds.create(id="re_1", amount=PRICE, status="pending")
    payouts.Payment.objects.create(payout=add_unpaid("payouts", user), reference=f"{next(ids)}".ljust(36, "d"), **paid)


def type_into(browser, user):
    """Fill in each empty field that is required, as somebody would who reads "20.00 EUR" on a bank statement."""
    for field in browser.all(f"{FORMS} :is(input, select):not([type=hidden], [type=submit])"):
        if field.get_property("value") or not field.get_dom_attribute("required"):
            continue
        match field.get_dom_attribute("name"):
            case "account":
                field.send_keys(str(user.accounts.get().pk))
            case "amount_now":
                field.send_keys("1.00")
            case "card":
                field.send_keys("good")
            case name:
                assert "amount" in name, f"The walk cannot fill in {name}."
                field.send_keys("20.00")


def list_links(browser, selector):
    return sorted({urlsplit(link.get_property("href")).path for link in browser.all(selector)})


class Walk:
    """Each check is a subtest, so that one run names all faults."""

    def __init__(self, app, user, browser, bank, stripe, subtests, folder):
        self.app, self.user, self.browser, self.bank, self.stripe = app, user, browser, bank, stripe
        self.subtests, self.folder = subtests, folder
        self.sent_forms = 0

    def visit_admin(self):
        self.browser.open(f"/admin/{self.app}/")
        lists = list_links(self.browser, "#content-main th a")
        assert lists
        pages = set()
        for path in lists:
            self.visit_list(path)
            self.browser.open(path)
            pages.update(list_links(self.browser, ".object-tools a, #result_list tbody tr:first-child a"))
        # Without an order or payout, the form of a booking leads to their list.
        pages.remove(booking := f"/admin/{self.app}/payment/add/")
        pages.add(f"{booking}?{'payout' if self.app == 'payouts' else 'order'}=<any:pk>")
        for path in sorted(pages - set(lists)):
            self.visit_page(path)

    def visit_shop(self):
        for app, route in httpx.get(f"{self.browser.server}/pages/", timeout=60, trust_env=False).json():
            if app == self.app:
                self.visit_page(route)

    def visit_list(self, path):
        browser = self.browser
        for width in WIDTHS:
            self.look(path, width)
            with self.subtests.test("nothing is cut off", path=path, width=width):
                assert browser.all("#result_list tbody tr"), "fill_shop must give this list a row"
                assert browser.list_hidden("#result_list :is(th, td)") == []
                assert browser.one("#result_list").rect["width"] <= browser.one("#changelist .results").rect["width"]
        if browser.all("#searchbar"):
            with self.subtests.test("a search matches no part of an id", path=path):
                browser.open(f"{path}?q=96")
                assert (self.read_status(), browser.all("#result_list tbody tr")) == (200, [])

    def visit_page(self, route):
        self.open(route)
        if self.read_status() == 405:  # It only takes the POST of another page's form.
            return
        buttons = len(self.browser.all(BUTTONS))
        for width in WIDTHS:
            self.look(route, width)
        for button in range(buttons):
            with self.subtests.test("a double click does what one click does", path=route, button=button):
                self.compare_clicks(route, button)

    def compare_clicks(self, route, button):
        before = self.send(route, button, clicks=1)
        of_one_click = self.count_effects() - before
        for width in WIDTHS:
            self.browser.resize(width, 900)
            expected = self.send(route, button, clicks=2) + of_one_click
            # The page of the second click can come while the first is still running.
            eventually(lambda expected=expected: self.count_effects() >= expected, "the first click ends")
            assert self.count_effects() == expected

    def open(self, route):
        """A route with an order's id gets a new order each time."""
        self.browser.open(re.sub(r"<\w+:pk>", lambda _: str(add_unpaid(self.app, self.user).pk), route))

    def look(self, route, width):
        browser = self.browser
        browser.resize(width, 900)
        self.open(route)
        browser.picture(self.folder / f"{slugify(route.replace('/', ' '))}-{width}.png", height=900)
        with self.subtests.test("it fits, and has no amount in cents", path=route, width=width):
            assert self.read_status() == 200
            assert browser.ask("return document.documentElement.scrollWidth") <= width
            values = [field.get_property("value") for field in browser.all("input:not([type=hidden])")]
            assert IN_CENTS.findall(" ".join([browser.one("body").text, *values])) == []

    def send(self, route, button, clicks):
        """Fill in the form and send it. Return the effects as they were just before the click."""
        browser = self.browser
        self.open(route)
        type_into(browser, self.user)
        before = self.count_effects()
        browser.ask("arguments[0].dataset.chosen = ''", browser.all(BUTTONS)[button])
        if clicks == 1:
            browser.follow(browser.one("[data-chosen]"))
        else:
            click_until_another_page_comes(browser, "[data-chosen]")
        assert self.read_status() == 200, browser.one("body").text
        assert [each.text for each in browser.all(".errorlist, .messagelist .error")] == []
        self.sent_forms += 1
        return before

    def count_effects(self):
        models = [LogEntry, *(model for app in APPS for model in apps.get_app_config(app).get_models())]
        effects = Counter({model._meta.label: model.objects.count() for model in models})
        effects["charges"] = len(self.bank.control.effects())
        return effects + Counter(self.stripe.posts)

    def read_status(self):
        return self.browser.ask("return performance.getEntriesByType('navigation')[0].responseStatus")


@pytest.mark.timeout(900)
@pytest.mark.parametrize("app", APPS)
def test_every_list_and_form_fits_names_its_units_and_bears_a_double_click(
    app, user, opened, bank, stripe, subtests, tmp_path
):
    fill_shop(user)
    walk = Walk(app, user, opened, bank, stripe, subtests, tmp_path)
    walk.visit_admin()
    walk.visit_shop()
    assert walk.sent_forms
