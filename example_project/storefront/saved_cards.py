"""Not named ``operations``, because the sweeper would import it in a project without the extra ``stripe`` too."""

import logging
from datetime import date
from typing import Any

from django_idempotency.functions import once
from django_idempotency.operations import Answer, Declined, Op, operation

from . import payments
from .account import STRIPE
from .models import Order, Payment

logger = logging.getLogger(__name__)

MAX_TRIES = 8
"""Of one card for one order. Stripe advises no more, because they can look like fraud."""


@once(key="{order_id}:{day}:{card}")
@operation("shop.charge_saved_card", systems=STRIPE.systems)
def charge_saved_card(op: Op, *, order_id: int, day: date, customer: str, card: str) -> Answer:
    begun = op.phase("begin", lambda: begin(order_id, card))
    if begun is None:
        return op.finish(lambda: None, status=409)
    params = {
        "amount": begun["amount"],
        "currency": payments.CURRENCY,
        "customer": customer,
        "payment_method": card,
        "confirm": True,
        "off_session": True,
        "metadata": {"shop_order": str(order_id)},
    }
    try:
        intent = STRIPE.payment_intents.create(op, "charge", params)
    except Declined as declined:
        # After an outage or a 400, no bank has seen the charge, so the result names no intent.
        declined_intent = declined.result.get("payment_intent") if isinstance(declined.result, dict) else None
    else:
        status = 201 if intent["status"] == "succeeded" else 202
        return op.finish(lambda: save_intent(order_id, begun["payment"], card, intent), status=status)

    is_over = not declined_intent or cancel(op, declined_intent)

    def end() -> None:
        order = payments.lock_order(order_id)
        if declined_intent:
            order.tries.create(card=card)
        if is_over:
            payments.reopen(begun["payment"])
        else:  # The Pay button and the periodic job go on with this intent.
            Payment.objects.filter(pk=begun["payment"]).update(intent=declined_intent)

    return op.finish(end, status=402)


def begin(order_id: int, card: str) -> dict[str, int] | None:
    order = payments.lock_if_open(order_id)
    if order is None or not may_try(order, card):
        return None
    return {"payment": payments.begin(order).pk, "amount": order.amount}


def may_try(order: Order, card: str) -> bool:
    if order.tries.filter(card=card).count() < MAX_TRIES:
        return True
    logger.error("%s is unpaid after %s tries of its saved card.", order, MAX_TRIES)
    return False


def cancel(op: Op, intent: str) -> bool:
    """A declined intent can be confirmed again, as Stripe suggests for 3-D Secure. Return whether that has ended."""
    try:
        STRIPE.call(op, "cancel", payments.intents.cancel, intent, is_harmless=True)
    except Declined:
        return False
    return True


def save_intent(order_id: int, payment: int, card: str, intent: dict[str, Any]) -> None:
    order = payments.lock_order(order_id)
    order.tries.create(card=card)  # A debit can still fail.
    fields = {"intent": intent["id"], "amount": intent["amount"], "is_processing": intent["status"] == "processing"}
    if not Payment.objects.filter(pk=payment).update(**fields):
        logger.error("The payment of %s was deleted while the intent %s charged it.", order, intent["id"])
        _, is_restored = Payment.objects.get_or_create(order=order, defaults=fields)
        if not is_restored:
            return
    if intent["status"] == "succeeded":
        payments.book(order, intent["amount"])
