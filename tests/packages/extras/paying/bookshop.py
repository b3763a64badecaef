"""The guide to Checkout, which prints the code of the example's bookshop."""

from dataclasses import dataclass
from importlib import import_module
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

from django.core.management import call_command
from django.db.models import F
from django.http import HttpResponse
from stripe import StripeError

from django_idempotency import functions
from django_idempotency.core.errors import IdempotencyError
from django_idempotency.operations import MayNotSendAgain, NotExecuted
from django_idempotency.operations.definitions import registry
from django_idempotency.testing.operations import run_operation
from example_project.bookshop.models import Credit, Order, Shipment

from . import banks
from .customer import Customer
from .shop import PRICE, Shop
from .visit import CannotTryAgain, MovedTwice

GUIDE = "docs/how-to/stripe-checkout.md"
MONTH = "2027-01"
SAVED_CARDS = ("good", "declined", "declined", "slow", "3ds", "app")


class CheckoutBank(banks.Stripe):
    def list_open(self):
        """Nobody has the secret of a declined intent, so it cannot succeed."""
        intents = [each for each in super().list_open() if each["status"] != "requires_payment_method"]
        return intents + self.server.all("checkout.session", status="open")

    def confirm(self, response, card):
        for session in self.server.all("checkout.session", status="open", url=response.get("Location")):
            if card != "declined":  # The page asks for another card.
                self.server.complete(session, "unpaid" if card == "slow" else "paid")

    def settle(self, succeeds):
        for session, intent in self.server.session_intents.items():
            if intent["status"] == "processing":
                self.server.end_debit(self.server.objects[session], succeeds)
        super().settle(succeeds)

    def let_days_pass(self, days):
        super().let_days_pass(days)
        for session in self.server.all("checkout.session", status="open"):
            self.server.change(session, "expired", status="expired")


@dataclass
class Bookshop(Shop):
    url: str = "/bookshop/orders/{pk}/pay/"
    is_form: bool = True
    model: Any = Order
    webhook: str = "/bookshop/events/"
    warning_of_stale_saves: tuple = (GUIDE, "Do not `save()` an order that you have read without a lock")
    warning_of_marks: tuple = (GUIDE, 'Do not mark an order as paid while it is "paying".')

    def select_payables(self, order):
        return Order.objects.filter(pk=order.pk).exclude(status="paying")

    def place_order(self, owner):
        return Order.objects.create(owner=owner, product="book")

    def read_price(self, order):
        return PRICE

    def list_own_actions(self, visit):
        def change_the_cart():
            product = visit.random.choice(["book", "club", "club"])
            response = visit.browser.post(f"/bookshop/orders/{visit.order.pk}/change/", {"product": product})
            assert response.status_code in (302, 409)

        return {change_the_cart: 4} if self.has_orders else {}

    def run_jobs(self):
        call_command("settle_bookshop", "--invoices")

    def let_time_pass(self, duration):
        Order.objects.update(created_at=F("created_at") - duration, begun_at=F("begun_at") - duration)

    def check_books(self, order):
        """The customer gets what was paid for, and keeps no subscription of another attempt."""
        order = Order.objects.get()
        has_subscribed = bool(self.bank.server.all("checkout.session", mode="subscription", payment_status="paid"))
        assert order.product == ("club" if has_subscribed else "book")
        assert len(self.bank.server.all("subscription", status="active")) == has_subscribed
        assert (order.paid_until is not None) == has_subscribed
        assert Shipment.objects.count() == (not has_subscribed)


class OneClickShop(Bookshop):
    """A new form of ``buy`` is a new order. So the customer sends one form, and goes on from the order's page."""

    def place_order(self, owner):
        return SimpleNamespace(pk="", form_key=str(uuid4()))

    def select_payables(self, order):
        return Order.objects.exclude(status="paying")

    def read_status(self, order):
        return Order.objects.values_list("status", flat=True).first()

    def press(self, browser, order, key, token):
        placed = Order.objects.first()
        if placed is None or token == "declined":  # The form has no card, so that token goes back to the first page.
            return browser.post("/bookshop/", {"product": "book", "_idempotency_key": order.form_key})
        return super().press(browser, placed, key, token)


def respond_to(operation, **parameters):
    """Run an operation as a task would, and return its ending as a response."""
    try:
        answer = run_operation(operation, customer="cus_1", **parameters)
    except (IdempotencyError, MayNotSendAgain, NotExecuted, StripeError):  # The last three are causes of a held key.
        return HttpResponse(status=503)
    return HttpResponse(status=answer.status)


def import_checkout():
    return import_module("example_project.bookshop.checkout")


class PromptShop(Bookshop):
    """The order has a Pay button, and the shop charges a saved card for it too."""

    def list_own_actions(self, visit):
        def charge(card):
            return respond_to(import_checkout().charge_promptly, order=visit.order.pk, card=card)

        def choose_card():
            return self.bank.make_token(visit.random.choice(SAVED_CARDS))

        def charge_promptly():
            visit.see(charge(choose_card()))

        def kill_the_charge():
            card = choose_card()
            visit.kill(lambda: charge(card))

        return {charge_promptly: 10, kill_the_charge: 3}

    def press(self, browser, order, key, token):
        """Only a good card leads to the Pay button, which a late order needs."""
        if token == "card" or browser.user != order.owner:
            return super().press(browser, order, key, token)
        return respond_to(import_checkout().charge_promptly, order=order.pk, card=token)


@dataclass
class Club(Bookshop):
    """Each press runs the task for one month. The ledger is that month's."""

    renew: Any = None
    has_orders: bool = False
    cards: tuple = SAVED_CARDS

    def place_order(self, owner):
        return Order.objects.create(owner=owner, product="club", status="paid")

    def select_payables(self, order):
        return Order.objects.filter(product="month").exclude(status="paying")

    def find_bill(self):
        return Order.objects.filter(product="month").first()

    def read_status(self, order):
        if Credit.objects.exists():
            return "paid"
        bill = self.find_bill()
        return bill.status if bill else "open"

    def press(self, browser, order, key, token):
        return respond_to(self.renew, order=order.pk, month=MONTH, card=token)

    def check_books(self, order):
        assert (Credit.objects.get().order, self.find_bill().status) == (order, "paid")


class Member(Customer):
    """Can also press the Pay button of the month's bill."""

    def list_actions(self):
        return {**super().list_actions(), self.press_pay: 8, self.kill_the_press: 1, self.confirm_in_a_tab: 8}

    def send_form(self):
        url = self.shop.url.format(pk=self.shop.find_bill().pk)
        return self.browser.post(url, {"_idempotency_key": str(uuid4())})

    def press_pay(self):
        if self.shop.find_bill():
            self.see(self.send_form())

    def kill_the_press(self):
        if self.shop.find_bill():
            self.kill(self.send_form)

    def pay_at_last(self):
        """The task must charge nothing while a session is open, unless Stripe has never told anyone its address."""
        answers = str(self.bank.server.saved.values())
        sessions = self.bank.server.all("checkout.session", status="open")
        has_open_session = any(session["url"] in answers for session in sessions)
        super().pay_at_last()
        if has_open_session:
            assert not self.bank.list_amounts()
            self.press_pay()


class ClubWithPayButton(Club):
    def receive(self, seed):
        return Member(self, seed)


def stripe_checkout(project):
    bank = CheckoutBank(project.stripe)
    return Bookshop(bank, url="/bookshop/", has_orders=False) if project.release else Bookshop(bank)


def checkout_with_one_click(project):
    return OneClickShop(CheckoutBank(project.stripe), has_orders=False)


def prompt_charge(project):
    return PromptShop(CheckoutBank(project.stripe), cards=SAVED_CARDS)


def renewal(project):
    if not project.release:
        return Club(CheckoutBank(project.stripe), renew=import_checkout().renew.__wrapped__)
    club = Club(CheckoutBank(project.stripe), renew=paste_release(project).renew)
    club.check_books = lambda order: None  # Its months have no bills.
    return club


def renewal_with_pay_button(project):
    return ClubWithPayButton(CheckoutBank(project.stripe), renew=import_checkout().renew.__wrapped__)


def paste_release(project):
    """Return the release's own operations, which take the place of those with the same names."""
    for name in [name for name in registry if name.startswith("bookshop.")]:
        del registry[name]
    project.monkeypatch.delitem(functions._functions, "bookshop.renew")
    project.settings.STRIPE_API_KEY, project.settings.STRIPE_URL = "sk_test_none", project.stripe.url
    project.monkeypatch.setattr("celery.shared_task", lambda **options: lambda function: function)
    for name in ("models", "account", "settling"):
        project.add(name, import_module(f"example_project.bookshop.{name}"))
    project.paste("orders", project.read("example_project/bookshop/orders.py"))
    return project.paste("checkout", project.read("example_project/bookshop/checkout.py"))


RECIPES = [stripe_checkout, checkout_with_one_click, prompt_charge, renewal, renewal_with_pay_button]
FAILING = [
    (stripe_checkout, "0.6.0", MovedTwice),  # The guide of 0.6.0 paid an order by the route that has none.
    (renewal, "0.7.0", CannotTryAgain),
]
PLAYED = {
    ("docs/how-to/stripe-checkout.md", "bookshop.pay_order"),
}
