# What the guide shows begins here.
# shop/payments.py
import logging
from contextlib import suppress

import stripe
from django.db.models import Q, QuerySet

from django_idempotency.outbox import stage

from .account import STRIPE
from .models import Order, Payment
from .receipts import send_receipt

logger = logging.getLogger(__name__)
intents = STRIPE.client.v1.payment_intents

WAITS_FOR_CUSTOMER = ("requires_payment_method", "requires_confirmation", "requires_action")


def lock_order(pk: int) -> Order:
    return Order.objects.select_for_update().get(pk=pk)


def find_open_payments() -> QuerySet[Payment]:
    # A stale order.save() can write "open" over "paid". That order must be marked as paid again.
    return Payment.objects.filter(Q(status="open") | Q(order__status="open"))


def can_begin(order: Order) -> bool:
    """Return whether the order is open and nothing can pay it yet."""
    return order.status == "open" and not Payment.objects.filter(order=order).exists()


def begin(order: Order) -> stripe.PaymentIntent:
    intent = intents.create({"amount": order.amount, "currency": "eur", "metadata": {"shop_order": str(order.pk)}})
    Payment.objects.create(order=order, intent=intent.id)
    return intent


def refresh(order: Order, *, cancel: bool = False) -> stripe.PaymentIntent | None:
    """Ask Stripe for the order's open payment, record its result, and return its intent."""
    payment = find_open_payments().filter(order=order).exclude(intent="").first()
    if payment is None:
        return None
    intent = intents.retrieve(payment.intent)
    report_failed_debit(payment, intent)
    is_outdated = order.status != "open" or order.amount != intent.amount
    if intent.status in WAITS_FOR_CUSTOMER and (cancel or is_outdated):
        with suppress(stripe.InvalidRequestError):  # The customer was faster, or the method cannot be canceled.
            intents.cancel(intent.id)
        intent = intents.retrieve(intent.id)
    if intent.status == "canceled":
        payment.delete()
        return None
    if intent.status == "succeeded":
        book(order, intent.amount)
    return intent


def report_failed_debit(payment: Payment, intent: stripe.PaymentIntent) -> None:
    """The customer sees a card's decline at once, but has left long before a debit fails."""
    if payment.is_processing and intent.status not in ("processing", "succeeded"):
        logger.error("%s has failed at the customer's bank.", payment)
    Payment.objects.filter(pk=payment.pk).update(is_processing=intent.status == "processing")


def book(order: Order, amount: int) -> None:
    if order.status != "open" or order.amount != amount:
        logger.error("%s was changed during its payment of %s cents.", order, amount)
        return
    order.status = "paid"
    order.save()
    is_first_booking = Payment.objects.filter(order=order, status="open").update(status="booked")
    if is_first_booking or amount == 0:
        stage(send_receipt, order.pk)


# And here it ends.
