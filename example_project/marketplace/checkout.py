"""The operations that call Stripe.

In your project, name this module ``operations``, so that the sweeper imports it by itself. Here it is imported through
the URLs instead, so that the rest of the example runs without the extra ``stripe``.
"""

from __future__ import annotations

import logging
from datetime import timedelta
from functools import partial
from typing import Any

import stripe
from django.conf import settings
from django.db import transaction

from django_idempotency.operations import Answer, Declined, Op, System, operation
from django_idempotency.stripe import Stripe

from . import books
from .models import Order, Payment

logger = logging.getLogger(__name__)

STRIPE = Stripe(settings.STRIPE_API_KEY, base_addresses={"api": settings.STRIPE_URL})

# The calls to `end_intent`. They are safe to repeat, so the sweeper may do that for as long as a payment can take.
ENDINGS = System("marketplace.endings", takes_keys=True, timeout=timedelta(seconds=30), retention=timedelta(days=28))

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

    return op.finish(record, status=201 if intent["status"] == "succeeded" else 202)


def cancel_if_waiting(intent_id: str) -> stripe.PaymentIntent:
    """Cancel an intent that waits for the customer. Return the intent as Stripe has it afterwards."""
    intents = STRIPE.client.v1.payment_intents
    intent = intents.retrieve(intent_id)
    if intent.status not in ("requires_action", "requires_payment_method"):
        return intent
    try:
        return intents.cancel(intent_id)
    except stripe.InvalidRequestError:  # The customer may have been faster.
        return intents.retrieve(intent_id)


def cancel_left_payment(order: Order) -> None:
    """Cancel a payment that waits for the customer, so that another one can begin."""
    payment = Payment.objects.filter(pk=order.attempt).first()
    if order.status != "paying" or payment is None or payment.intent is None:
        return
    try:
        intent = cancel_if_waiting(payment.intent)
    except stripe.StripeError:
        logger.exception("%s keeps its payment, which may still succeed.", order)
        return
    with transaction.atomic():
        books.record_payment(payment.pk, intent.id, intent.status)


@operation("marketplace.refund", systems=STRIPE.systems)
def refund(op: Op, *, intent: str, amount: int, seen: int | None = None) -> Answer:
    """Refund a part of a payment. While one refund of the payment has no answer from Stripe, another one gets 409.

    A refund that Stripe turns away, as with 403 for a restricted key, waits and is sent again. So before you refund in
    Stripe's dashboard instead, end the waiting refund: decide in the admin that its call has failed, as the guide to
    Stripe describes for its own refund.

    :param seen: how many refunds of the payment staff have seen. If the books have more or fewer, the request gets 409.
        Without it, the same request under a new key is a second refund once the first one has its answer. That is also
        so if staff have never seen the answer, because their own connection broke, or because an event or the sweeper
        has finished the refund.
    """
    is_guarded = op.patched("one refund at a time")
    if is_guarded and not op.phase("begin", lambda: books.begin_refund(intent, seen)):
        detail = "Another refund of this payment is being sent."
        if seen is not None:
            detail = "Another refund of this payment is being sent, or was made. Look at its refunds first."
        return op.finish(lambda: {"detail": detail}, status=409)

    def record(stripe_refund: dict[str, Any]) -> dict[str, Any]:
        if is_guarded:
            books.end_refund(intent)
        return books.record_refund(stripe_refund)

    def record_refusal(refusal: dict[str, Any]) -> dict[str, Any]:
        if is_guarded:
            books.end_refund(intent)
        return {"code": refusal.get("code")}

    try:
        stripe_refund = STRIPE.refunds.create(op, "refund", {"payment_intent": intent, "amount": amount})
    except Declined as declined:
        # In the admin, a person may decide that the call failed, and enter no details.
        return op.finish(partial(record_refusal, declined.result or {}), status=402)
    statuses = {"succeeded": 201, "canceled": 402, "failed": 402}
    return op.finish(lambda: record(stripe_refund), status=statuses.get(stripe_refund["status"], 202))


@operation("marketplace.buy", systems=[*STRIPE.systems, ENDINGS])
def buy(op: Op, *, owner: int, amount: int, token: str, seller: str) -> Answer:
    """Charge the buyer, and pay the seller. If the transfer is declined, refund the buyer.

    The operation stays unfinished while the payment is processing, because the transfer must follow it.
    """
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
    op.phase("record", lambda: books.record_payment(payment_id, intent["id"], intent["status"]))

    # Even without the client secret, the buyer can approve a payment in an app. So only Stripe can say that it is over.
    if intent["status"] != "succeeded":
        code = "authentication_required" if intent["status"] == "requires_action" else "canceled"
        op.patched("end the intent")  # A worker whose code lacks the next steps leaves this run to another worker.
        intent = op.call("end", lambda _key: end_intent(intent["id"]), system=ENDINGS)
        op.phase("record the end", lambda: books.record_payment(payment_id, intent["id"], intent["status"]))
        if intent["status"] != "succeeded":
            return op.finish(lambda: {"id": payment_id, "status": "failed", "code": code}, status=402)

    transfer_params = {**shared_params, "destination": seller, "source_transaction": intent["latest_charge"]}
    try:
        transfer = STRIPE.transfers.create(op, "transfer", transfer_params)
    except Declined:
        stripe_refund = STRIPE.refunds.create(op, "undo", {"payment_intent": intent["id"]})
        return op.finish(lambda: {"id": payment_id, "refund": books.record_refund(stripe_refund)}, status=402)
    return op.finish(lambda: books.record_transfer(payment_id, transfer["id"]))


def end_intent(intent_id: str) -> dict[str, Any]:
    """Return the intent once it has succeeded or is canceled. Until then, raise, so that the sweeper asks again."""
    intent = cancel_if_waiting(intent_id)
    if intent.status not in ("succeeded", "canceled"):
        raise RuntimeError(f"The intent {intent_id} has the status {intent.status}, and may still succeed.")
    return intent.to_dict()
