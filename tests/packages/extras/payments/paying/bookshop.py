"""The example's bookshop, which sells through Stripe Checkout."""

from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

from django.core.management import call_command
from django.db.models import F

from example_project.bookshop import orders
from example_project.bookshop.models import Order, Payment, Shipment

from . import banks
from .shop import PRICE, Shop
from .visit import MovedTwice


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

    def place_order(self, owner):
        return orders.place(owner.pk, "book")

    def change_the_cart(self, visit):
        product = visit.random.choice(["book", "club", "club"])
        response = visit.browser.post(f"/bookshop/orders/{visit.order.pk}/change/", {"product": product})
        assert response.status_code in (302, 409)

    def run_jobs(self):
        call_command("settle_bookshop", "--invoices")

    def let_time_pass(self, duration):
        Payment.objects.update(begun_at=F("begun_at") - duration)

    def count_effects(self):
        return Shipment.objects.count()

    def check_books(self, order):
        """The customer gets what was paid for, and keeps no subscription of another attempt."""
        payment = Payment.objects.get()
        has_subscribed = bool(self.bank.server.all("checkout.session", mode="subscription", payment_status="paid"))
        assert payment.product == ("club" if has_subscribed else "book")
        assert len(self.bank.server.all("subscription", status="active")) == has_subscribed
        assert (payment.paid_until is not None) == has_subscribed
        assert Shipment.objects.count() == (not has_subscribed)


class OneClickShop(Bookshop):
    """A new form of ``buy`` is a new order. So the customer sends one form, and goes on from the order's page."""

    def place_order(self, owner):
        return SimpleNamespace(form_key=str(uuid4()))

    def read_price(self, order):
        return PRICE

    def find_payment(self, order):
        return Payment.objects.first()

    def list_rows(self, order):
        return list(Order.objects.all())

    def change_the_cart(self, visit):
        """The visits of ``Bookshop`` do that."""

    def book_transfer(self, order):
        placed = Order.objects.first()
        return placed is not None and super().book_transfer(placed)

    def press(self, browser, order, key, token):
        placed = Order.objects.first()
        if placed is None or token == "declined":  # The form has no card, so that token goes back to the first page.
            return browser.post("/bookshop/", {"product": "book", "_idempotency_key": order.form_key})
        return super().press(browser, placed, key, token)


def stripe_checkout(project):
    return Bookshop(CheckoutBank(project.stripe))


def checkout_with_one_click(project):
    return OneClickShop(CheckoutBank(project.stripe), has_orders=False)


def checkout_that_leaves_old_sessions_open(project):
    def forget_the_session(order):
        Payment.objects.filter(order=order, status="paying").delete()

    project.monkeypatch.setattr("example_project.bookshop.views.expire_left_session", forget_the_session)
    return stripe_checkout(project)


RECIPES = [stripe_checkout, checkout_with_one_click]
FAILING = [(checkout_that_leaves_old_sessions_open, MovedTwice)]
PLAYED = set()
