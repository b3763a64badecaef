"""Staff name the total that shall have been refunded, so a repeated form refunds nothing more, under whatever key."""

import logging
from typing import Any
from uuid import uuid4

import stripe
from django.db.models import Sum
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
from .reversals import record_reversals, save_status

logger = logging.getLogger(__name__)

HTTP_STATUSES = {"succeeded": 201, "pending": 202, "requires_action": 202, "failed": 402, "canceled": 402}
NOT_BEGUN = "This total is refunded already, another refund is being sent, or the payment is unfinished or disputed."


@operation("shop.refund", systems=STRIPE.systems)
def refund(op: Op, /, *, order_id: int, total: int = 0, made_by: str = "", **former: int) -> Answer:
    """:param former: the parameters of a refund that began before ``total`` existed, and that the sweeper finishes."""
    params = op.phase("begin", lambda: begin(order_id, total, made_by))
    if params is None:
        return op.finish(lambda: {"detail": NOT_BEGUN}, status=409)
    try:
        status = STRIPE.refunds.create(op, "refund", params)["status"]
    except Declined:
        status = "failed"

    def end() -> dict[str, Any]:
        order = payments.lock_order(order_id)
        row = order.refunds.get(pk=params["metadata"]["shop_refund"])
        if row.status == "sending":  # Otherwise the webhook knows better.
            save_status(row, status)
        return {"id": row.pk, "status": status}

    return op.finish(end, status=HTTP_STATUSES[status])


def begin(order_id: int, total: int, made_by: str = "") -> dict[str, Any] | None:
    order = payments.lock_order(order_id)
    payment = Payment.objects.filter(order=order, status="paid", is_disputed=False).exclude(intent="").first()
    amount = total - sum_refunds(order_id)
    # Until Stripe has answered a refund, nobody knows how much is missing from the total.
    if payment is None or amount <= 0 or order.refunds.filter(status="sending").exists():
        return None
    row = order.refunds.create(id=str(uuid4()), amount=amount, made_by=made_by)
    return {"payment_intent": payment.intent, "amount": amount, "metadata": {"shop_refund": row.pk}}


def sum_refunds(order_id: int) -> int:
    refunds = Refund.objects.filter(order=order_id).exclude(status__in=Refund.FAILED)
    return int(refunds.aggregate(total=Sum("amount", default=0))["total"])


class RefundRequest(serializers.Serializer[Any]):
    total = serializers.IntegerField(min_value=1, help_text="The sum of all refunds of the order, with this one.")

    def validate_total(self, total: int) -> int:
        if total > self.context["paid"]:
            raise serializers.ValidationError(f"Only {self.context['paid']} cents were paid.")
        return total


@idempotent(mode=IdempotencyMode.PHASED)
@api_view(["GET", "POST"])
@permission_classes([permissions.IsAdminUser])
def order_refunds(request: Request, pk: int) -> Response:
    payment = get_object_or_404(Payment.objects.exclude(intent=""), order=pk)
    try:
        record_reversals(payment)  # A refund from Stripe's dashboard counts, even before its event has come.
    except stripe.StripeError:
        logger.exception("%s was not checked.", payment)
        return Response({"detail": "Stripe does not answer."}, status=503)
    if request.method == "POST":
        serializer = RefundRequest(data=request.data, context={"paid": payment.amount})
        serializer.is_valid(raise_exception=True)
        answer = refund(order_id=pk, total=serializer.validated_data["total"], made_by=request.user.get_username())
        return Response(answer.data, status=answer.status)
    refunds = Refund.objects.filter(order=pk).order_by("created_at")
    listed = list(refunds.values("id", "amount", "status", "made_by", "created_at"))
    return Response({"refunds": listed, "total": sum_refunds(pk)})
