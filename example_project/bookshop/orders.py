"""The changes of an order, which pages, webhooks and operations share."""

from __future__ import annotations

import logging
from datetime import datetime, timedelta
from typing import Any

from django.db import transaction
from django.db.models import Q
from django.utils import timezone

from .models import Credit, Order, Product, Renewal, Shipment

logger = logging.getLogger(__name__)


def begin(pk: str, attempt: str) -> bool:
    """Return False if the order is paid or being paid."""
    payable = Order.objects.filter(pk=pk, status__in=["open", "failed"])
    return bool(payable.update(status="paying", attempt=attempt, session=None))


def fail(pk: str, attempt: str) -> None:
    """Let the customer try again. Call this only if the attempt can no longer succeed."""
    Order.objects.filter(pk=pk, status="paying", attempt=attempt).update(status="failed")


@transaction.atomic
def record_payment(pk: str | None, payment: str) -> None:
    order = Order.objects.select_for_update().filter(pk=pk).first()
    if order is None:
        logger.error("The payment %s belongs to no order.", payment)
    elif not order.paid_by:
        order.status = "paid"
        order.paid_by = payment
        order.save()
        if order.product == Product.BOOK:
            Shipment.objects.create(order=order)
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
    elif has_failed or session["status"] == "expired":
        fail(order.pk, order.attempt)


@transaction.atomic
def record_invoice(invoice: dict[str, Any], lines: list[dict[str, Any]]) -> None:
    # The line of a trial costs nothing, and that of unused time is negative.
    period_ends = [line["period"]["end"] for line in lines if line["amount"] > 0]
    if not period_ends:
        return
    parent = invoice["parent"] or {}
    subscription = parent.get("subscription_details") or {}
    metadata = subscription.get("metadata") or {}
    order = Order.objects.select_for_update().filter(pk=metadata.get("order")).first()
    if order is None:
        logger.error("The payment %s belongs to no order.", invoice["id"])
        return
    paid_until = datetime.fromtimestamp(max(period_ends), timezone.now().tzinfo)
    if order.paid_until is None or order.paid_until < paid_until:
        order.paid_until = paid_until
        order.save()


def begin_renewal(pk: str, month: str) -> bool:
    """Return ``False`` if the month was begun before. Unlike a key, its row never expires."""
    _, is_new = Renewal.objects.get_or_create(order_id=pk, month=month)
    return is_new


def record_intent(intent: dict[str, Any]) -> None:
    """Book the charge of a saved card. The intents of sessions and invoices lack this metadata, and are skipped."""
    if intent["status"] != "succeeded":
        return
    metadata = intent["metadata"]
    if "pays" in metadata:
        record_payment(metadata["pays"], intent["id"])
    elif Order.objects.filter(pk=metadata.get("renews")).exists():
        Credit.objects.get_or_create(paid_by=intent["id"], order_id=metadata["renews"])
    elif "renews" in metadata:
        logger.error("The payment %s belongs to no order.", intent["id"])


def find_age(pk: str) -> timedelta:
    return timezone.now() - Order.objects.get(pk=pk).created_at
