from __future__ import annotations

import json
import logging
from typing import Any

from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404
from rest_framework import serializers
from rest_framework.decorators import api_view, permission_classes
from rest_framework.permissions import IsAdminUser, IsAuthenticated
from rest_framework.request import Request
from rest_framework.response import Response

from django_idempotency import IdempotencyMode
from django_idempotency.drf import idempotent
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body
from django_idempotency.signatures import StripeSignature
from django_idempotency.webhooks import webhook_policy

from . import books, checkout
from .models import Order, Payment

logger = logging.getLogger(__name__)


class AmountRequest(serializers.Serializer[Any]):
    amount = serializers.IntegerField(min_value=1, max_value=999_999_99)


class RefundRequest(AmountRequest):
    seen = serializers.IntegerField(min_value=0, required=False, help_text="As the GET of this route has returned it.")


class TokenRequest(serializers.Serializer[Any]):
    token = serializers.CharField(max_length=255)


class PaymentRequest(AmountRequest, TokenRequest):
    pass


class PurchaseRequest(PaymentRequest):
    # A real shop takes the seller and the amount from its own order, not from the client.
    seller = serializers.CharField(max_length=255)


@idempotent(mode=IdempotencyMode.PHASED)
@api_view(["POST"])
@permission_classes([IsAuthenticated])
def pay_order(request: Request, pk: int) -> Response:
    order = get_object_or_404(Order, pk=pk, owner=request.user)
    serializer = TokenRequest(data=request.data)
    serializer.is_valid(raise_exception=True)
    checkout.cancel_left_payment(order)
    answer = checkout.pay_order(order=order.pk, token=serializer.validated_data["token"])
    return Response(answer.data, status=answer.status)


@idempotent(mode=IdempotencyMode.PHASED)
@api_view(["POST"])
def pay(request: Request) -> Response:
    serializer = PaymentRequest(data=request.data)
    serializer.is_valid(raise_exception=True)
    arguments = {"owner": request.user.pk, **serializer.validated_data}
    answer = checkout.pay(**arguments)
    return Response(answer.data, status=answer.status)


@idempotent(mode=IdempotencyMode.PHASED)
@api_view(["POST"])
def buy(request: Request) -> Response:
    serializer = PurchaseRequest(data=request.data)
    serializer.is_valid(raise_exception=True)
    arguments = {"owner": request.user.pk, **serializer.validated_data}
    answer = checkout.buy(**arguments)
    return Response(answer.data, status=answer.status)


@idempotent(mode=IdempotencyMode.PHASED)
@api_view(["GET", "POST"])
@permission_classes([IsAdminUser])
def refund(request: Request, pk: str) -> Response:
    payment = get_object_or_404(Payment, pk=pk, status="succeeded")
    if request.method == "GET":
        refunds = list(payment.refunds.order_by("created_at").values("id", "amount", "status"))
        return Response({"refunds": refunds, "seen": len(refunds)})
    serializer = RefundRequest(data=request.data)
    serializer.is_valid(raise_exception=True)
    answer = checkout.refund(intent=str(payment.intent), **serializer.validated_data)
    return Response(answer.data, status=answer.status)


@idempotent_view(webhook_policy("stripe", key=from_body("id"), verify=StripeSignature(settings.STRIPE_WEBHOOK_SECRET)))
def stripe_event(request: HttpRequest) -> HttpResponse:
    event = json.loads(request.body)
    if event["object"] != "event":  # A thin event carries no object.
        return HttpResponse()
    stripe_object = event["data"]["object"]
    # Skip new intents, because they have the same status as failed ones.
    if stripe_object["object"] == "payment_intent" and event["type"] != "payment_intent.created":
        payment_id = stripe_object["metadata"].get("payment")
        payment = Payment.objects.filter(pk=payment_id).first()
        if payment is not None:
            books.record_payment(payment.pk, stripe_object["id"], stripe_object["status"])
        elif payment_id and stripe_object["status"] == "succeeded":
            logger.error("The intent %s has succeeded, but its payment is not in the books.", stripe_object["id"])
    elif stripe_object["object"] == "refund":
        intent_id = stripe_object["payment_intent"]
        if intent_id and Payment.objects.filter(intent=intent_id).exists():
            books.record_refund(stripe_object)
    elif stripe_object["object"] == "dispute" and event["type"] == "charge.dispute.created":
        intent_id = stripe_object["payment_intent"]
        if intent_id and Payment.objects.filter(intent=intent_id).exists():
            # The intent stays "succeeded", and so does the payment.
            logger.error("The intent %s has the dispute %s. Answer it at Stripe.", intent_id, stripe_object["id"])
    checkout.STRIPE.answer(event)
    return HttpResponse()
