"""The changes of an order, which pages, webhooks and operations share."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from django.db import transaction
from django.utils import timezone

from .models import Credit, Order, Product, Renewal, Shipment


@transaction.atomic
def advance(pk: str, status: str) -> None:
    statuses = ["open", "processing", "failed", "paid"]
    order = Order.objects.select_for_update().get(pk=pk)
    if statuses.index(status) <= statuses.index(order.status):
        return
    order.status = status
    order.save()
    if status == "paid" and order.product == Product.BOOK:
        Shipment.objects.create(order=order)


def record_session(session: dict[str, Any], *, has_failed: bool = False) -> None:
    order = Order.objects.filter(session=session["id"]).first()
    if order is None or session["status"] == "open":
        return
    if has_failed or session["status"] == "expired":
        advance(order.pk, "failed")
    elif session["payment_status"] in ("paid", "no_payment_required"):
        advance(order.pk, "paid")
    else:
        advance(order.pk, "processing")


def record_invoice(invoice: dict[str, Any]) -> None:
    if invoice["billing_reason"] not in ("subscription_create", "subscription_cycle"):
        return  # Other invoices, such as for a change of the plan, pay for no new month.
    metadata = invoice["parent"]["subscription_details"]["metadata"] or {}
    order = Order.objects.filter(pk=metadata.get("order")).first()
    if order is not None:
        Credit.objects.get_or_create(paid_by=invoice["id"], order=order)


def begin_renewal(pk: str, month: str) -> bool:
    """Return ``False`` if the month was begun before. Unlike a key, its row never expires."""
    _, is_new = Renewal.objects.get_or_create(order_id=pk, month=month)
    return is_new


def record_renewal(intent: dict[str, Any]) -> None:
    order = Order.objects.filter(pk=intent["metadata"].get("renews")).first()
    if order is not None and intent["status"] == "succeeded":
        Credit.objects.get_or_create(paid_by=intent["id"], order=order)


def find_age(pk: str) -> timedelta:
    return timezone.now() - Order.objects.get(pk=pk).created_at
