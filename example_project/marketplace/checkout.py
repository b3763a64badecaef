"""The operations that call Stripe.

In your project, name this module ``operations``, so that the sweeper imports it by itself. Here it is imported through
the URLs instead, so that the rest of the example runs without the extra ``stripe``.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

import stripe
from django.conf import settings
from django.db import transaction

from django_idempotency.operations import Answer, Declined, Op, operation
from django_idempotency.stripe import Stripe

from . import books
from .models import Order, Payment

logger = logging.getLogger(__name__)

STRIPE = Stripe(settings.STRIPE_API_KEY, base_addresses={"api": settings.STRIPE_URL})

BANK_DEBITS = ["sepa_debit", "acss_debit", "au_becs_debit", "bacs_debit", "nz_bank_account", "us_bank_account"]


@operation("marketplace.pay_order", systems=STRIPE.systems)
def pay_order(op: Op, *, order: int, token: str) -> Answer:
    payment = op.phase("begin", lambda: books.begin(order, op.derived_key("begin")))
    if payment is None:
        return op.finish(lambda: {"detail": "This order is paid, or is being paid."}, status=409)
    return charge(op, payment["id"], payment["amount"], token)


@operation("marketplace.pay", systems=STRIPE.systems)
def pay(op: Op, *, owner: int, amount: int, token: str) -> Answer:
    """Take a payment that a customer may mean twice, such as a tip. Each key pays, so never use it for an order."""
    payment_id = op.phase("reserve", lambda: books.reserve(op.derived_key("reserve"), owner, amount))
    return charge(op, payment_id, amount, token)


def charge(op: Op, payment_id: str, amount: int, token: str) -> Answer:
    params = {
        "amount": amount,
        "currency": "eur",
        "confirm": True,
        "confirmation_token": token,
        "automatic_payment_methods": {"enabled": True, "allow_redirects": "never"},
        "metadata": {"payment": payment_id},
    }
    try:
        intent = STRIPE.payment_intents.create(op, "charge", params)
    except Declined as declined:
        return op.finish(partial(books.record_refusal, payment_id, declined.result), status=402)

    def record() -> dict[str, Any]:
        body = books.record_payment(payment_id, intent["id"], intent["status"])
        if intent["status"] == "requires_action":
            body["client_secret"] = intent["client_secret"]
        return body

    return op.finish(record)


def cancel_left_payment(order: Order) -> None:
    """Cancel a payment that waits for the customer, so that another one can begin."""
    payment = Payment.objects.filter(pk=order.attempt).first()
    if order.status != "paying" or payment is None or payment.intent is None:
        return
    intents = STRIPE.client.v1.payment_intents
    try:
        intent = intents.retrieve(payment.intent)
        if intent.status in ("requires_action", "requires_payment_method"):
            intent = intents.cancel(intent.id)
    except stripe.StripeError:
        logger.exception("%s keeps its payment, which may still succeed.", order)
        return
    with transaction.atomic():
        books.record_payment(payment.pk, intent.id, intent.status)


@operation("marketplace.refund", systems=STRIPE.systems)
def refund(op: Op, *, intent: str, amount: int) -> Answer:
    try:
        stripe_refund = STRIPE.refunds.create(op, "refund", {"payment_intent": intent, "amount": amount})
    except Declined as declined:
        code = declined.result["code"]
        return op.finish(lambda: {"code": code}, status=402)
    return op.finish(lambda: books.record_refund(stripe_refund))


@operation("marketplace.buy", systems=STRIPE.systems)
def buy(op: Op, *, owner: int, amount: int, token: str, seller: str) -> Answer:
    payment_id = op.phase("reserve", lambda: books.reserve(op.derived_key("reserve"), owner, amount))
    shared_params = {"amount": amount, "currency": "eur", "metadata": {"payment": payment_id}}
    charge_params = {
        **shared_params,
        "confirm": True,
        "automatic_payment_methods": {"enabled": True, "allow_redirects": "never"},
        "excluded_payment_method_types": BANK_DEBITS,  # They take days.
        "confirmation_token": token,
    }
    try:
        intent = STRIPE.payment_intents.create(op, "charge", charge_params)
    except Declined as declined:
        return op.finish(partial(books.record_refusal, payment_id, declined.result), status=402)
    if intent["status"] == "requires_action":  # Nobody gets its client secret, so it can never be paid.
        refusal = {"code": "authentication_required", "payment_intent": intent["id"]}
        return op.finish(lambda: books.record_refusal(payment_id, refusal), status=402)
    op.phase("record", lambda: books.record_payment(payment_id, intent["id"], intent["status"]))
    if intent["status"] != "succeeded":  # After a 500, the intent can be found while it is still processing.
        raise RuntimeError("The buyer has not paid yet, so a person must decide about the transfer.")

    transfer_params = {**shared_params, "destination": seller, "source_transaction": intent["latest_charge"]}
    try:
        transfer = STRIPE.transfers.create(op, "transfer", transfer_params)
    except Declined:
        stripe_refund = STRIPE.refunds.create(op, "undo", {"payment_intent": intent["id"]})
        return op.finish(lambda: {"id": payment_id, "refund": books.record_refund(stripe_refund)}, status=402)
    return op.finish(lambda: books.record_transfer(payment_id, transfer["id"]))
