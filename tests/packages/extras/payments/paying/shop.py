"""What a visitor can do in a shop. A recipe sets these fields, or overrides these methods."""

import json
from copy import copy
from dataclasses import dataclass
from typing import Any

from django.test import Client
from django.urls import reverse

from django_idempotency.signatures import StripeSignature
from tests.packages.extras.payments.bookshop_helpers import SECRET

from .customer import Customer
from .staff import Staff
from .visit import log_in

PRICE = 2000


def add_in_the_admin(model, **fields):
    """Send the admin's form for a new row, and return whether it was accepted."""
    url = reverse(f"admin:{model._meta.app_label}_{model._meta.model_name}_add")
    response = log_in("staff", is_staff=True, is_superuser=True).post(url, fields)
    assert response.status_code in (200, 302)
    return response.status_code == 302


@dataclass
class Shop:
    bank: Any
    url: str = "/orders/{pk}/pay/"
    token_field: str = "token"
    is_form: bool = False
    cards: tuple = ("good", "good", "declined", "slow")
    """Stripe's stand-in also has "3ds" and "app"."""
    model: Any = None
    """The orders. Each has an ``owner``, an ``amount``, and at most one ``payment``."""
    webhook: str = ""
    has_orders: bool = True
    status_for_strangers: int = 404
    takes_transfers: bool = True
    """False where nothing is owed that a bank transfer could pay, as with a top-up."""

    def receive(self, seed):
        return Customer(self, seed)

    def place_order(self, owner):
        return self.model.objects.create(owner=owner, amount=PRICE)

    def read_price(self, order):
        return self.model.objects.get(pk=order.pk).amount

    def read_status(self, order):
        """Return "paid", "paying" while an attempt is open, or another word if the order can be paid."""
        payment = self.find_payment(order)
        return payment.status if payment else "open"

    def read_paid_amount(self, order):
        """Return what the books have as paid, even if a stale save has given the order another amount since."""
        return self.find_payment(order).amount

    def find_payment(self, order):
        return getattr(self.model.objects.get(pk=order.pk), "payment", None)

    def show(self, order):
        """Return the order as a tab shows it that is opened now."""
        shown = copy(order)
        shown.amount = self.read_price(order)
        return shown

    def press(self, browser, order, key, token):
        """Send the form of a tab. ``order`` is what ``show`` returned when that tab was opened."""
        url = self.url.format(pk=order.pk)
        body = {self.token_field: token, "amount": order.amount}
        if self.is_form:
            return browser.post(url, {**body, "_idempotency_key": key})
        return browser.post(url, body, "application/json", headers={"Idempotency-Key": key})

    def change_the_cart(self, visit):
        """Try to give ``visit.order`` another price, in the recipe's own way."""

    def book_transfer(self, order):
        """Book a bank transfer as staff do, and return False if the shop refuses it."""
        payments = self.model._meta.get_field("payment").related_model
        cents = self.read_price(order)
        amounts = {"amount": cents, "received_amount": f"{cents / 100:.2f}"}  # Each recipe reads one of these.
        club = {"paid_until_0": "2099-01-01", "paid_until_1": "00:00"}
        return add_in_the_admin(payments, order=order.pk, status="paid", **amounts, **club)

    def list_own_actions(self, visit):
        """Return further functions with their weights, such as a second way to pay."""
        return {}

    def list_rows(self, order):
        """Return the rows that the shop's other code may read, and save later."""
        return list(self.model.objects.filter(pk=order.pk))

    def list_models(self):
        return self.model._meta.app_config.get_models()

    def count_effects(self):
        """Return how many shipments, receipts and entries in the books the shop has made."""
        return 0

    def save_row(self, row):
        row.save()

    def deliver(self, events):
        """Return the events that were not accepted, which the bank sends again."""
        return [event for event in events if self.webhook and self.post_event(event).status_code != 200]

    def post_event(self, event):
        body = json.dumps(event)
        headers = StripeSignature(SECRET).sign(body)
        return Client(raise_request_exception=False).post(self.webhook, body, "application/json", headers=headers)

    def run_jobs(self):
        """Run the periodic jobs of the recipe."""

    def let_time_pass(self, duration):
        """Move the times in the shop's own rows into the past."""

    def check_books(self, order):
        """Assert whatever else must hold once all is quiet."""


@dataclass
class RefundDesk(Shop):
    """A shop whose staff refund a paid order."""

    amount: int = 1000
    """Of each refund."""
    most_refunds: int = 3
    takes_transfers: bool = False

    def receive(self, seed):
        return Staff(self, seed)

    def place_order(self, owner):
        """Return an order that is paid, in the shop and at the bank."""
        raise NotImplementedError

    def read_page(self, browser, order):
        """Return the amount and the status of each refund that staff see. "sending" means that it has no answer."""
        raise NotImplementedError

    def press(self, browser, order, key, total):
        """Send the form, with the total that shall have been refunded afterwards."""
        raise NotImplementedError
