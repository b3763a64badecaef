"""Oscar's submission in one transaction, with or without ATOMIC_REQUESTS. That has some side effects:

- Oscar sends its mail inside the transaction, so a mail that fails rolls the order back, and a crash after it leaves
  a mail without an order. To avoid both, stage the mail in ``send_order_placed_email``.
- An item that the customer adds in another tab while Stripe is asked is neither ordered nor in the next basket. With
  ATOMIC_REQUESTS, the database may fail one of the two requests with a deadlock.
- A second click ends on the list of orders, which needs a login. Choose another page if guests can order.
"""

from http import HTTPStatus
from typing import Any

import stripe
from django.db import transaction
from django.http import HttpRequest
from django.shortcuts import redirect
from oscar.apps.basket.abstract_models import AbstractBasket
from oscar.apps.checkout import views
from oscar.apps.payment.exceptions import PaymentError, UnableToTakePayment
from oscar.core.loading import get_model
from oscar.core.prices import Price

from django_idempotency.outbox import stage

from .account import intents
from .baskets import lock_if_open
from .payments import STRIPE, Source
from .tasks import capture

SourceType = get_model("payment", "SourceType")

MINOR_UNITS = {"EUR": 100, "GBP": 100, "USD": 100, "JPY": 1}
"""From https://docs.stripe.com/currencies, which differs from ISO 4217. Any other currency gets an error."""


def count_minor_units(total: Price) -> int:
    amount = total.incl_tax * MINOR_UNITS[total.currency]
    if amount % 1:
        raise PaymentError(f"Stripe cannot charge {describe(total)}. Round taxes and discounts to its smallest unit.")
    return int(amount)


def describe(total: Price) -> str:
    """Return the same text in every language."""
    return f"{total.incl_tax:.2f} {total.currency}"


class PaymentDetailsView(views.PaymentDetailsView):
    def get_context_data(self, **kwargs: Any) -> Any:
        context = super().get_context_data(**kwargs)
        if context["order_total"]:
            context["amount"] = describe(context["order_total"])
        return context

    def handle_place_order_submission(self, request: HttpRequest) -> Any:
        """An old tab does not pay a total that it has not shown."""
        submission = self.build_submission()
        if request.POST.get("amount") != describe(submission["order_total"]):
            response = self.render_payment_details(request, error="Your total has changed. Please check your order.")
            response.status_code = HTTPStatus.CONFLICT
            return response
        return self.submit(**submission)

    @transaction.atomic
    def submit(self, basket: AbstractBasket, **kwargs: Any) -> Any:
        # A lock in the hook would be too late, because Oscar saves the basket before it calls the hook.
        if not lock_if_open(basket):
            return redirect("customer:order-list")  # Another click has ordered this basket.
        with transaction.atomic():
            response = super().submit(basket=basket, **kwargs)
            if response.status_code == HTTPStatus.FOUND:
                return response
            transaction.set_rollback(True)  # Oscar has caught an error, and shows a page with its message.
        self.restore_frozen_basket()  # Oscar has done this too, but that was rolled back.
        return response

    def handle_payment(self, order_number: str, total: Price, **kwargs: Any) -> None:
        """Only place a hold. We assume that Stripe refuses a method that cannot be captured later."""
        try:
            intent = intents.create(
                {
                    "amount": count_minor_units(total),
                    "currency": total.currency.lower(),
                    "capture_method": "manual",
                    "confirm": True,
                    "confirmation_token": self.request.POST["token"],
                    "automatic_payment_methods": {"enabled": True, "allow_redirects": "never"},
                    "metadata": {"order": order_number},
                }
            )
        except stripe.CardError as error:
            raise UnableToTakePayment(error.user_message) from error
        if intent.status == "requires_action":
            # If the customer approves in an app anyway, that only makes a hold, which nothing captures.
            raise UnableToTakePayment("This payment needs a confirmation. Please use another card.")
        source_type, _ = SourceType.objects.get_or_create(name=STRIPE)
        source = Source(source_type=source_type, currency=total.currency, reference=intent.id)
        source.amount_allocated = total.incl_tax
        self.add_payment_source(source)
        self.add_payment_event("authorized", total.incl_tax, reference=intent.id)
        stage(capture, intent.id)
