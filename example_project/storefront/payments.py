"""Each change of a payment. The caller is in a transaction, and has locked the order before any other row."""

import logging
from contextlib import suppress

import stripe

from django_idempotency.outbox import stage

from .account import STRIPE
from .models import Fulfilment, Order, Payment
from .receipts import send_receipt

logger = logging.getLogger(__name__)
intents = STRIPE.client.v1.payment_intents

CURRENCY = Order.CURRENCY.lower()
WAITS_FOR_CUSTOMER = ("requires_payment_method", "requires_confirmation", "requires_action")


def lock_order(order: int) -> Order:
    return Order.objects.select_for_update().get(pk=order)


def lock_if_open(order: int) -> Order | None:
    """Return None if the order is paid, is being paid, or is canceled."""
    locked = lock_order(order)
    return locked if locked.status == "open" else None


def begin(order: Order, intent: str = "") -> Payment:
    """Keep every other way to pay out. The database refuses a second payment of the order."""
    return Payment.objects.create(order=order, amount=order.amount, intent=intent)


def begin_in_browser(order: Order) -> stripe.PaymentIntent:
    """If the transaction does not commit, nobody gets the intent's secret, so nobody can pay that intent."""
    intent = intents.create({"amount": order.amount, "currency": CURRENCY, "metadata": {"shop_order": str(order.pk)}})
    begin(order, intent.id)
    return intent


def book(order: Order, amount: int) -> None:
    if not Payment.objects.filter(order=order, status="paying").update(status="paid", amount=amount):
        logger.error("%s has got %s cents, but no payment was waiting for them.", order, amount)
        return
    _, is_first = Fulfilment.objects.get_or_create(payment=Payment.objects.get(order=order))
    if not is_first:  # save() of an old copy had made the payment "paying" again.
        return
    if order.is_canceled or order.amount != amount:
        logger.error("%s was changed during its payment of %s cents.", order, amount)
    else:
        stage(send_receipt, order.pk)  # It commits with the payment. Start your shipment here too.


def reopen(payment: int) -> None:
    """Only for a payment that can no longer succeed. After a decline, its intent still can, with another card."""
    Payment.objects.filter(pk=payment, status="paying", fulfilment=None).delete()


def refresh(order: Order, *, cancel: bool = False) -> stripe.PaymentIntent | None:
    """Ask Stripe for the order's unfinished payment, record its result, and return its intent."""
    payment = Payment.objects.filter(order=order, status="paying").exclude(intent="").first()
    if payment is None:
        return None
    intent = intents.retrieve(payment.intent)
    report_failed_debit(payment, intent)
    is_outdated = order.is_canceled or order.amount != intent.amount
    if intent.status in WAITS_FOR_CUSTOMER and (cancel or is_outdated):
        with suppress(stripe.InvalidRequestError):  # The customer was faster, or the method cannot be canceled.
            intents.cancel(intent.id)
        intent = intents.retrieve(intent.id)
    if intent.status == "canceled":
        reopen(payment.pk)
        return None
    if intent.status == "succeeded":
        book(order, intent.amount)
    return intent


def report_failed_debit(payment: Payment, intent: stripe.PaymentIntent) -> None:
    """The customer sees a card's decline at once, but has left long before a debit fails."""
    if payment.is_processing and intent.status not in ("processing", "succeeded"):
        logger.error("%s has failed at the customer's bank.", payment)
    Payment.objects.filter(pk=payment.pk).update(is_processing=intent.status == "processing")
