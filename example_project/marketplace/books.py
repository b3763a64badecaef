"""The state changes that operations and webhooks share. Each runs in the transaction of its caller."""

from __future__ import annotations

from typing import Any
from uuid import UUID, uuid5

from django_idempotency.outbox import stage

from .models import Payment, Refund
from .tasks import send_receipt


def reserve(reference: str, owner: int, amount: int) -> str:
    while Payment.objects.filter(pk=reference).exists():  # An expired key may be used for a new payment.
        reference = str(uuid5(UUID(reference), "next"))
    return Payment.objects.create(pk=reference, owner_id=owner, amount=amount).pk


def record_payment(pk: str, intent: str | None, status: str) -> dict[str, Any]:
    # "failed" is not the end, because a customer can pay a failed intent with another card.
    order = ["reserved", "requires_action", "processing", "failed", "requires_capture", "canceled", "succeeded"]
    status = "failed" if status == "requires_payment_method" else status
    payment = Payment.objects.select_for_update().get(pk=pk)
    if status in order[order.index(payment.status) + 1 :]:
        payment.status, payment.intent = status, intent
        payment.save()
        if status == "succeeded":
            stage(send_receipt, payment=pk)
    return {"id": pk, "status": payment.status}


def record_refusal(pk: str, refusal: dict[str, Any]) -> dict[str, Any]:
    return record_payment(pk, refusal["payment_intent"], "failed") | {"code": refusal["code"]}


def record_refund(found: dict[str, Any]) -> dict[str, Any]:
    # A bank can return a refund days after it has succeeded.
    order = ["pending", "succeeded", "canceled", "failed"]
    payment = Payment.objects.select_for_update().get(intent=found["payment_intent"])
    refund, _ = Refund.objects.get_or_create(pk=found["id"], payment=payment, amount=found["amount"])
    if found["status"] in order[order.index(refund.status) + 1 :]:
        refund.status = found["status"]
        refund.save()
    return {"id": refund.pk, "status": refund.status}


def record_transfer(pk: str, transfer: str) -> dict[str, Any]:
    Payment.objects.filter(pk=pk).update(transfer=transfer)
    return {"id": pk, "transfer": transfer}
