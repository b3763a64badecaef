"""The operations that call Stripe.

In your project, name this module ``operations``, so that the sweeper imports it by itself. Here it is imported through
the URLs instead, so that the rest of the example runs without the extra ``stripe``.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from django.conf import settings

from django_idempotency.operations import Answer, Declined, Op, operation
from django_idempotency.stripe import Stripe

from . import books

STRIPE = Stripe(settings.STRIPE_API_KEY, base_addresses={"api": settings.STRIPE_URL})

BANK_DEBITS = ["sepa_debit", "acss_debit", "au_becs_debit", "bacs_debit", "nz_bank_account", "us_bank_account"]


@operation("marketplace.pay", systems=STRIPE.systems)
def pay(op: Op, *, owner: int, amount: int, token: str) -> Answer:
    payment_id = op.phase("reserve", lambda: books.reserve(op.derived_key("reserve"), owner, amount))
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
