"""A site with each ``create`` of the Stripe adapter, and a receiver that only answers calls. It is no recipe."""

import json

from django.conf import settings
from django.http import HttpResponse
from django.urls import path
from rest_framework.decorators import api_view
from rest_framework.response import Response

from django_idempotency import IdempotencyMode
from django_idempotency.drf import idempotent
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body
from django_idempotency.operations import Declined, operation
from django_idempotency.signatures import StripeSignature
from django_idempotency.stripe import Stripe
from django_idempotency.webhooks import webhook_policy
from example_project.payments.models import Transfer

STRIPE = Stripe(settings.STRIPE_API_KEY, base_addresses={"api": settings.STRIPE_URL})


def book(created):
    """The table has no constraint, so a step that runs twice leaves two rows."""
    Transfer.objects.create(kind=Transfer.Kind.CARD, memo=created["id"])
    return {"id": created["id"]}


@operation("tests.stripe_site.pay", systems=STRIPE.systems)
def pay(op, *, amount, token, seller=None):
    """Charge a card. With a seller, pass the money on, or refund it if the transfer is declined."""
    money = {"amount": amount, "currency": "eur"}
    try:
        intent = STRIPE.payment_intents.create(op, "charge", {**money, "confirm": True, "confirmation_token": token})
    except Declined as declined:
        refusal = {"code": declined.result["code"]}
        return op.finish(lambda: refusal, status=402)
    if seller is None or intent["status"] != "succeeded":
        return op.finish(lambda: book(intent), status=201 if intent["status"] == "succeeded" else 202)

    op.phase("book", lambda: book(intent))
    params = {**money, "destination": seller, "source_transaction": intent["latest_charge"]}
    try:
        transfer = STRIPE.transfers.create(op, "transfer", params)
    except Declined:
        undone = STRIPE.refunds.create(op, "undo", {"payment_intent": intent["id"]})
        return op.finish(lambda: book(undone), status=402)
    return op.finish(lambda: book(transfer))


@operation("tests.stripe_site.refund", systems=STRIPE.systems)
def refund(op, *, intent, amount):
    try:
        created = STRIPE.refunds.create(op, "refund", {"payment_intent": intent, "amount": amount})
    except Declined:
        return op.finish(dict, status=402)
    return op.finish(lambda: book(created), status=201 if created["status"] == "succeeded" else 202)


@idempotent(mode=IdempotencyMode.PHASED)
@api_view(["POST"])
def pay_view(request):
    answer = pay(**request.data)
    return Response(answer.data, status=answer.status)


@idempotent(mode=IdempotencyMode.PHASED)
@api_view(["POST"])
def refund_view(request):
    answer = refund(**request.data)
    return Response(answer.data, status=answer.status)


@idempotent_view(webhook_policy("stripe", key=from_body("id"), verify=StripeSignature(settings.STRIPE_WEBHOOK_SECRET)))
def receive_event(request):
    STRIPE.answer(json.loads(request.body))
    return HttpResponse()


urlpatterns = [path("payments/", pay_view), path("refunds/", refund_view), path("events/", receive_event)]
