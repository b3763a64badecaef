# What the guide shows begins here.
# shop/refunds.py
from typing import Any
from uuid import uuid4

import stripe
from django.shortcuts import get_object_or_404
from rest_framework import permissions, serializers
from rest_framework.decorators import api_view, permission_classes
from rest_framework.request import Request
from rest_framework.response import Response

from django_idempotency import IdempotencyMode
from django_idempotency.drf import idempotent
from django_idempotency.operations import Answer, Declined, Op, operation

from . import payments
from .account import STRIPE
from .models import Payment, Refund
from .reversals import record_reversals

HTTP_STATUSES = {"succeeded": 201, "pending": 202, "requires_action": 202, "failed": 402, "canceled": 402}


@operation("shop.refund", systems=STRIPE.systems)
def refund(op: Op, *, order_id: int, amount: int, seen: int) -> Answer:
    def begin() -> dict[str, Any] | None:
        order = payments.lock_order(order_id)
        payment = Payment.objects.filter(order=order, status="booked").first()
        is_sending = order.refunds.filter(status="sending").exists()
        if payment is None or is_sending or order.refunds.count() != seen:
            return None
        row = order.refunds.create(id=str(uuid4()), amount=amount)
        return {"payment_intent": payment.intent, "amount": amount, "metadata": {"shop_refund": row.pk}}

    params = op.phase("begin", begin)
    if params is None:
        return op.finish(lambda: {"detail": "Look at this order's payment and refunds first."}, status=409)
    try:
        status = STRIPE.refunds.create(op, "refund", params)["status"]
    except Declined:
        status = "failed"

    def end() -> dict[str, Any]:
        pk = params["metadata"]["shop_refund"]
        Refund.objects.filter(pk=pk, status="sending").update(status=status)  # The webhook may know better already.
        return {"id": pk, "status": status}

    return op.finish(end, status=HTTP_STATUSES[status])


class RefundRequest(serializers.Serializer[Any]):
    amount = serializers.IntegerField(min_value=1, max_value=999_999_99)
    seen = serializers.IntegerField(min_value=0, help_text="As the GET of the page has returned it.")


@idempotent(mode=IdempotencyMode.PHASED)
@api_view(["GET", "POST"])
@permission_classes([permissions.IsAdminUser])
def order_refunds(request: Request, pk: int) -> Response:
    payment = get_object_or_404(Payment.objects.exclude(intent=""), order=pk)
    if request.method == "POST":
        serializer = RefundRequest(data=request.data)
        serializer.is_valid(raise_exception=True)
        answer = refund(order_id=pk, **serializer.validated_data)
        return Response(answer.data, status=answer.status)
    try:
        record_reversals(payment)
    except stripe.StripeError:
        return Response({"detail": "Stripe does not answer."}, status=503)
    refunds = list(Refund.objects.filter(order=pk).order_by("created_at").values("id", "amount", "status"))
    # A form that was shown during a refund must be refused after that refund has ended too.
    seen = sum(each["status"] != "sending" for each in refunds)
    return Response({"refunds": refunds, "seen": seen})


# And here it ends.
