"""The changes of an order, which pages, webhooks and operations share."""

from __future__ import annotations

import logging
from datetime import datetime, timedelta
from typing import Any

from django.db import transaction
from django.db.models import F, Q
from django.utils import timezone

from .models import CardAttempt, Credit, Order, Product, Renewal, Shipment

logger = logging.getLogger(__name__)

MAX_DECLINES = 8
"""How often one saved card may be declined for one bill. Stripe advises at most eight tries."""


def begin(pk: str, attempt: str) -> bool:
    """Return False if the order is paid or being paid."""
    payable = Order.objects.filter(pk=pk, status__in=["open", "failed"])
    return bool(payable.update(status="paying", attempt=attempt, begun_at=timezone.now(), session=None, intent=""))


def fail(pk: str, attempt: str) -> None:
    """Let the customer try again. Call this only if the attempt can no longer succeed."""
    Order.objects.filter(pk=pk, status="paying", attempt=attempt).update(status="failed", failures=F("failures") + 1)


def change_product(pk: str, product: str) -> bool:
    """Return False if the order is paid or being paid, or is the bill of a month."""
    editable = Order.objects.filter(pk=pk, status__in=["open", "failed"]).exclude(product=Product.MONTH)
    return bool(editable.update(product=product))


@transaction.atomic
def record_payment(pk: str | None, payment: str) -> None:
    order = Order.objects.select_for_update().filter(pk=pk).first()
    if order is None:
        logger.error("The payment %s belongs to no order.", payment)
    elif not order.paid_by and order.status not in ("open", "paying", "failed"):
        logger.error("Order %s was set to %s by hand, but has got the payment %s.", pk, order.status, payment)
    elif not order.paid_by:
        order.status = "paid"
        order.paid_by = payment
        order.save()
        if order.product == Product.BOOK:
            Shipment.objects.create(order=order)
        elif order.product == Product.MONTH:
            Credit.objects.get_or_create(order=order.renewal.order, paid_by=payment)
    elif order.paid_by != payment:
        logger.error("Order %s was paid a second time. Refund %s, and cancel any subscription of it.", pk, payment)


@transaction.atomic
def record_session(session: dict[str, Any], *, has_failed: bool = False) -> None:
    if session.get("mode") == "setup":  # It only saves a card.
        return
    metadata = session["metadata"] or {}
    is_its_order = Q(pk=metadata.get("order")) | Q(session=session["id"])
    order = Order.objects.select_for_update().filter(is_its_order).first()
    if session["status"] == "complete" and session["payment_status"] != "unpaid":
        record_payment(order.pk if order else None, session["id"])
    elif order is None or order.session != session["id"]:  # A late event must not end a newer attempt.
        return
    elif has_failed:
        fail_debit(order)
    elif session["status"] == "expired":
        fail(order.pk, order.attempt)


def fail_debit(order: Order) -> None:
    """End an attempt that has failed after the customer had left. The caller has locked the order."""
    if order.status == "paying":
        logger.error("The debit of order %s has failed. Ask the customer to pay again.", order.pk)
        fail(order.pk, order.attempt)


@transaction.atomic
def record_invoice(invoice: dict[str, Any], lines: list[dict[str, Any]]) -> None:
    # The line of a trial costs nothing, and that of unused time is negative.
    period_ends = [line["period"]["end"] for line in lines if line["amount"] > 0]
    if not period_ends:
        return
    order = Order.objects.select_for_update().filter(pk=read_order_id(invoice)).first()
    if order is None:
        logger.error("The payment %s belongs to no order.", invoice["id"])
        return
    paid_until = datetime.fromtimestamp(max(period_ends), timezone.now().tzinfo)
    if order.paid_until is None or order.paid_until < paid_until:
        order.paid_until = paid_until
        order.save()


def read_order_id(invoice: dict[str, Any]) -> str | None:
    parent = invoice["parent"] or {}
    subscription = parent.get("subscription_details") or {}
    metadata = subscription.get("metadata") or {}
    return metadata.get("order")


@transaction.atomic
def bill_month(pk: str, month: str) -> str:
    """Return the id of the order that pays this month of a membership. The first call creates it."""
    membership = Order.objects.select_for_update().get(pk=pk)
    renewal, is_new = Renewal.objects.get_or_create(order=membership, month=month)
    if is_new:
        renewal.bill = Order.objects.create(owner=membership.owner, product=Product.MONTH)
        renewal.save()
    return Order.objects.get(renewal=renewal).pk


def make_renewal_key(*, order: str, month: str, **others: str) -> str:
    """Return a key that stays the same until an attempt to pay the month has failed."""
    bill = Order.objects.filter(renewal__order=order, renewal__month=month).first()
    if bill is None or bill.failures == 0:
        return f"{order}:{month}"
    return f"{order}:{month}:{bill.failures}"


def begin_renewal(bill: str, attempt: str, card: str) -> bool:
    """Return False if the bill is paid or being paid, or if the card was declined too often."""
    Order.objects.select_for_update().get(pk=bill)  # No decline may be recorded between the count and the beginning.
    if is_card_given_up(bill, card) or not begin(bill, attempt):
        return False
    CardAttempt.objects.update_or_create(pk=attempt, defaults={"bill_id": bill, "card": card})
    return True


def is_card_given_up(bill: str, card: str) -> bool:
    return CardAttempt.objects.filter(bill=bill, card=card, is_declined=True).count() >= MAX_DECLINES


def count_decline(attempt: str) -> None:
    """Count each decline once, although both the operation and an event report it."""
    if not CardAttempt.objects.filter(pk=attempt, is_declined=False).update(is_declined=True):
        return
    declined = CardAttempt.objects.get(pk=attempt)
    if is_card_given_up(declined.bill_id, declined.card):
        logger.error("The card of order %s is not tried again. Ask the customer for another one.", declined.bill_id)


def refuse_card(bill: str) -> dict[str, str]:
    """Count a failure, so that a renewal with another card gets a new key."""
    Order.objects.filter(pk=bill, status="failed").update(failures=F("failures") + 1)
    return {"code": "too_many_declines"}


def has_intent_failed(intent: dict[str, Any]) -> bool:
    """Only for an intent whose client secret nobody has got. With the secret, a declined intent can still be paid."""
    if intent["status"] == "requires_payment_method":
        return bool(intent.get("last_payment_error"))  # A new intent has the same status.
    return bool(intent["status"] == "canceled")


@transaction.atomic
def record_intent(intent: dict[str, Any]) -> None:
    """Record the charge of a saved card. The intents of sessions and invoices lack this metadata, and are skipped."""
    metadata = intent["metadata"]
    if "pays" not in metadata and "renews" not in metadata:
        return
    order = Order.objects.select_for_update().filter(attempt=metadata.get("idempotency_key")).first()
    if order is None:
        if intent["status"] == "succeeded":
            record_unexpected_intent(intent)
    elif intent["status"] == "succeeded":
        record_payment(order.pk, intent["id"])
    elif has_intent_failed(intent):
        record_failed_intent(order, intent)
    else:
        order.intent = intent["id"]
        order.save()


def record_failed_intent(order: Order, intent: dict[str, Any]) -> None:
    is_declined = bool(intent.get("last_payment_error"))  # Otherwise it was only canceled.
    if is_declined and order.intent:  # Its operation has answered 202, so the caller does not learn of the failure.
        fail_debit(order)
    else:
        fail(order.pk, order.attempt)
    if is_declined:
        count_decline(order.attempt)


def record_unexpected_intent(intent: dict[str, Any]) -> None:
    """Book a payment that is no order's latest attempt, such as a declined intent that staff have confirmed again."""
    metadata = intent["metadata"]
    if "pays" in metadata:
        record_payment(metadata["pays"], intent["id"])
    elif Order.objects.filter(pk=metadata["renews"]).exists():
        _, is_new = Credit.objects.get_or_create(paid_by=intent["id"], order_id=metadata["renews"])
        if is_new:
            logger.error("The payment %s renews order %s, but no month waits for it.", intent["id"], metadata["renews"])
    else:
        logger.error("The payment %s belongs to no order.", intent["id"])


def find_age(pk: str) -> timedelta:
    return timezone.now() - Order.objects.get(pk=pk).created_at
