"""What a visitor can do in a shop. A recipe sets these fields, or overrides these methods."""

import json
from dataclasses import dataclass
from typing import Any

from django.test import Client

from django_idempotency.signatures import StripeSignature
from example_project.marketplace.models import Order
from tests.packages.extras.bookshop_helpers import SECRET

from .customer import Customer
from .staff import Staff

PRICE = 2000


@dataclass
class Shop:
    bank: Any
    url: str = "/orders/{pk}/pay/"
    token_field: str = "token"
    is_form: bool = False
    cards: tuple = ("good", "good", "declined", "slow")
    """Stripe's stand-in also has "3ds" and "app"."""
    model: Any = Order
    webhook: str = ""
    has_orders: bool = True
    status_for_strangers: int = 404
    warning_of_stale_saves: tuple = ()
    """The file and the words with which the recipe warns of ``save()`` on an old copy. Then no visit does that."""
    warning_of_marks: tuple = ()
    """The same for a warning to mark only some rows as paid. ``select_payables`` then leaves the others out."""

    def receive(self, seed):
        return Customer(self, seed)

    def place_order(self, owner):
        return self.model.objects.create(owner=owner, amount=PRICE)

    def read_price(self, order):
        return self.model.objects.get(pk=order.pk).amount

    def read_status(self, order):
        """Return "paid", "paying" while an attempt is open, or another word if the order can be paid."""
        return self.model.objects.get(pk=order.pk).status

    def press(self, browser, order, key, token):
        url = self.url.format(pk=order.pk)
        body = {self.token_field: token, "amount": 100, "product": "book"}  # No recipe may believe that amount.
        if self.is_form:
            return browser.post(url, {**body, "_idempotency_key": key})
        return browser.post(url, body, "application/json", headers={"Idempotency-Key": key})

    def list_own_actions(self, visit):
        """Return further functions with their weights, such as a change of the cart or a second way to pay."""
        return {}

    def select_payables(self, order):
        """Return the rows that staff can mark as paid."""
        return self.model.objects.filter(pk=order.pk)

    def list_rows(self, order):
        """Return the rows that the shop's other code may read, and save later."""
        return list(self.select_payables(order))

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

    def receive(self, seed):
        return Staff(self, seed)

    def place_order(self, owner):
        """Return an order that is paid, in the shop and at the bank."""
        raise NotImplementedError

    def select_payables(self, order):
        return self.model.objects.none()

    def list_rows(self, order):
        return [self.model.objects.get(pk=order.pk)]

    def read_page(self, browser, order):
        """Return the amount and the status of each refund that staff see. "sending" means that it has no answer."""
        raise NotImplementedError

    def press(self, browser, order, key, page):
        """Send the form that was shown with that page."""
        raise NotImplementedError
