"""The state changes that operations, the webhook and the periodic job share. Each runs in its caller's transaction."""

from __future__ import annotations

import logging
from typing import Any
from uuid import UUID, uuid5

from django.db.models.functions import Now

from django_idempotency.outbox import stage

from .models import Order, Payment, Refund
from .receipts import send_receipt

logger = logging.getLogger(__name__)


def reserve(payment_id: str, owner: int, amount: int, order: Order | None = None) -> str:
    """Create a payment, and return its id."""
    while Payment.objects.filter(pk=payment_id).exists():  # An expired key may be used for a new payment.
        payment_id = str(uuid5(UUID(payment_id), "next"))
    payment = Payment.objects.create(pk=payment_id, owner_id=owner, amount=amount, order=order)
    return payment.pk


def begin(pk: int, payment_id: str) -> dict[str, Any] | None:
    """Create the order's next payment. Return None if the order is paid or being paid."""
    has_begun = Order.objects.filter(pk=pk, status="open").update(status="paying")
    if not has_begun:
        return None
    order = Order.objects.get(pk=pk)
    order.attempt = reserve(payment_id, order.owner_id, order.amount, order)
    order.save()
    return {"id": order.attempt, "amount": order.amount}


def reopen(payment: Payment) -> None:
    """Call this only if the payment can no longer succeed."""
    if payment.order_id:
        Order.objects.filter(pk=payment.order_id, status="paying", attempt=payment.pk).update(status="open")


def book(payment: Payment) -> None:
    if payment.order_id:
        unpaid_order = Order.objects.filter(pk=payment.order_id, status__in=["open", "paying"])
        if not unpaid_order.update(status="paid", charge=payment.intent):
            logger.error("%s was settled before its payment %s succeeded. Refund one of them.", payment.order, payment)
    stage(send_receipt, payment=payment.pk)


def record_payment(pk: str, intent: str | None, status: str) -> dict[str, Any]:
    # "failed" is not the end, because a customer can pay a failed intent with another card.
    statuses = ["reserved", "requires_action", "processing", "failed", "requires_capture", "canceled", "succeeded"]
    if status == "requires_payment_method":
        status = "failed"
    payment = Payment.objects.select_for_update().get(pk=pk)
    later_statuses = statuses[statuses.index(payment.status) + 1 :]
    if status in later_statuses:
        if payment.status == "processing" and status in ("failed", "canceled"):
            logger.error("The payment %s has failed after it was processing. Tell its customer, who has left.", payment)
        payment.status = status
        payment.intent = intent
        payment.save()
        if status == "succeeded":
            book(payment)
        elif status == "canceled":
            reopen(payment)
    return {"id": pk, "status": payment.status}


def record_refusal(pk: str, refusal: dict[str, Any] | None) -> dict[str, Any]:
    """Mark the payment as failed, and return it with Stripe's error code."""
    refusal = refusal or {}  # In the admin, a person may decide that the call failed, and enter no details.
    body = record_payment(pk, refusal.get("payment_intent"), "failed")
    reopen(Payment.objects.get(pk=pk))  # Nobody has got the client secret, so nobody can try this intent again.
    body["code"] = refusal.get("code")
    return body


def begin_refund(intent: str, seen: int | None = None) -> bool:
    """Return False if another refund of this payment is being sent, or if it has not exactly ``seen`` refunds."""
    idle_payment = Payment.objects.filter(intent=intent, refunding_since=None)
    payment = idle_payment.select_for_update().first()  # `record_refund` takes this lock too, so the count holds.
    if payment is None:
        return False
    if seen is not None and payment.refunds.count() != seen:
        return False
    idle_payment.update(refunding_since=Now())
    return True


def end_refund(intent: str) -> None:
    Payment.objects.filter(intent=intent).update(refunding_since=None)


def record_refund(stripe_refund: dict[str, Any]) -> dict[str, Any]:
    # A bank can return a refund days after it has succeeded.
    statuses = ["pending", "succeeded", "canceled", "failed"]
    payment = Payment.objects.select_for_update().get(intent=stripe_refund["payment_intent"])
    refund, _ = Refund.objects.get_or_create(pk=stripe_refund["id"], payment=payment, amount=stripe_refund["amount"])
    later_statuses = statuses[statuses.index(refund.status) + 1 :]
    if stripe_refund["status"] in later_statuses:
        refund.status = stripe_refund["status"]
        refund.save()
        if refund.status in ("canceled", "failed"):
            logger.error("The refund %s of the payment %s has not reached the customer.", refund, payment)
    return {"id": refund.pk, "status": refund.status}


def record_transfer(pk: str, transfer: str) -> dict[str, Any]:
    Payment.objects.filter(pk=pk).update(transfer=transfer)
    return {"id": pk, "transfer": transfer}
