"""The database writes of paying an order. Nothing here calls the processor.

A customer who reloads the page sends a new key, so the order itself must allow only one attempt at a time.
"""

from __future__ import annotations

import logging

from django.db import transaction
from django.utils import timezone

from . import ledger
from .models import Account, Order, Transfer

logger = logging.getLogger(__name__)


def begin(order_id: str, attempt: str) -> int | None:
    """Return the amount to charge, or None if the order is paid or being paid."""
    # One conditional UPDATE, which only one of several simultaneous requests can win.
    open_order = Order.objects.filter(pk=order_id, status=Order.Status.OPEN)
    has_begun = open_order.update(status=Order.Status.PAYING, attempt=attempt, attempted_at=timezone.now())
    return Order.objects.get(pk=order_id).amount if has_begun else None


@transaction.atomic
def book(order_id: str, charge_id: str) -> dict[str, str]:
    """Mark the order as paid, credit the shop, and return the body of the response."""
    # An order that somebody has reopened is booked too, so that it cannot be paid again.
    unpaid = Order.objects.filter(pk=order_id, status__in=[Order.Status.OPEN, Order.Status.PAYING])
    if not unpaid.update(status=Order.Status.PAID, charge=charge_id):
        logger.error("Order %s was changed during its payment %s.", order_id, charge_id)

    # In either case: the processor has the money.
    order = Order.objects.get(pk=order_id)
    external = Account.objects.house(Account.Kind.EXTERNAL, Order.CURRENCY)
    revenue = Account.objects.house(Account.Kind.REVENUE, Order.CURRENCY)
    ledger.post(Transfer.Kind.CARD, {external: -order.amount, revenue: order.amount}, memo=str(order))
    return {"status": "paid"}


def reopen(order_id: str, attempt: str) -> dict[str, str]:
    """Let a new key pay the order, unless a later attempt has begun. Return the body of the response."""
    Order.objects.filter(pk=order_id, status=Order.Status.PAYING, attempt=attempt).update(status=Order.Status.OPEN)
    return {"status": "declined"}
