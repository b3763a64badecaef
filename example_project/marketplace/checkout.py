"""The operations that call Stripe.

In your project, name this module ``operations``. Here, every sweeper would then need the extra ``stripe``, so they find
it through the URLs instead.
"""

from __future__ import annotations

from functools import partial

from django.conf import settings

from django_idempotency.operations import Answer, Declined, Op, operation
from django_idempotency.stripe import Stripe

from . import books

STRIPE = Stripe(settings.STRIPE_API_KEY, base_addresses={"api": settings.STRIPE_URL})


@operation("marketplace.pay", systems=STRIPE.systems)
def pay(op: Op, *, owner: int, amount: int, token: str) -> Answer:
    payment = op.phase("reserve", lambda: books.reserve(op.derived_key("reserve"), owner, amount))
    order = {
        "amount": amount,
        "currency": "eur",
        "confirm": True,
        "confirmation_token": token,
        "allowed_payment_method_types": ["card", "sepa_debit"],
        "metadata": {"payment": payment},
    }
    try:
        intent = STRIPE.payment_intents.create(op, "charge", order)
    except Declined as declined:
        return op.finish(partial(books.record_refusal, payment, declined.result), status=402)
    secret = {"client_secret": intent["client_secret"]} if intent["status"] == "requires_action" else {}
    return op.finish(lambda: books.record_payment(payment, intent["id"], intent["status"]) | secret)


@operation("marketplace.refund", systems=STRIPE.systems)
def refund(op: Op, *, intent: str, amount: int) -> Answer:
    try:
        refunded = STRIPE.refunds.create(op, "refund", {"payment_intent": intent, "amount": amount})
    except Declined as declined:
        code = declined.result["code"]
        return op.finish(lambda: {"code": code}, status=402)
    return op.finish(lambda: books.record_refund(refunded))


@operation("marketplace.buy", systems=STRIPE.systems)
def buy(op: Op, *, owner: int, amount: int, token: str, seller: str) -> Answer:
    payment = op.phase("reserve", lambda: books.reserve(op.derived_key("reserve"), owner, amount))
    money = {"amount": amount, "currency": "eur", "metadata": {"payment": payment}}
    at_once = {"confirm": True, "allowed_payment_method_types": ["card"], "error_on_requires_action": True}
    try:
        intent = STRIPE.payment_intents.create(op, "charge", money | at_once | {"confirmation_token": token})
    except Declined as declined:
        return op.finish(partial(books.record_refusal, payment, declined.result), status=402)
    op.phase("record", lambda: books.record_payment(payment, intent["id"], intent["status"]))
    if intent["status"] != "succeeded":  # After a 500, the intent can be found while it is still processing.
        raise RuntimeError("The buyer has not paid yet, so a person must decide about the transfer.")

    route = {"destination": seller, "source_transaction": intent["latest_charge"]}
    try:
        transfer = STRIPE.transfers.create(op, "transfer", money | route)
    except Declined:
        refunded = STRIPE.refunds.create(op, "undo", {"payment_intent": intent["id"]})
        return op.finish(lambda: {"id": payment, "refund": books.record_refund(refunded)}, status=402)
    return op.finish(lambda: books.record_transfer(payment, transfer["id"]))
