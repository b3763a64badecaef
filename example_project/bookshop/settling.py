"""Ask Stripe how an open payment stands. Each function is safe to repeat, so none needs a key."""

from __future__ import annotations

import logging
from datetime import timedelta
from typing import Any

from django.utils import timezone

from . import orders
from .account import STRIPE
from .events import list_lines
from .models import Order

logger = logging.getLogger(__name__)


def settle_order(order: Order, *, may_cancel: bool) -> None:
    """Record how the order's attempt stands. With may_cancel, first end an attempt that waits for the customer."""
    if order.status != "paying":
        return
    if order.session:
        sessions = STRIPE.client.v1.checkout.sessions
        session = sessions.retrieve(order.session).to_dict()
        if may_cancel and session["status"] == "open":
            session = sessions.expire(order.session).to_dict()
        orders.record_session(session, has_failed=settle_debit(session))
    elif order.intent:
        intents = STRIPE.client.v1.payment_intents
        intent = intents.retrieve(order.intent).to_dict()
        if may_cancel and intent["status"] in ("requires_action", "requires_capture"):
            intent = intents.cancel(order.intent).to_dict()
        orders.record_intent(intent)


def settle_debit(session: dict[str, Any]) -> bool:
    """Return True if the session's debit has failed. Cancel the subscription that such a session has begun."""
    if session["status"] != "complete" or session["payment_status"] != "unpaid":
        return False
    api = STRIPE.client.v1
    if session["mode"] == "payment":
        intent = api.payment_intents.retrieve(session["payment_intent"])
        return intent.status in ("requires_payment_method", "canceled")
    if api.invoices.retrieve(session["invoice"]).status != "void":  # Any other invoice may still be paid.
        return False
    if api.subscriptions.retrieve(session["subscription"]).status not in ("canceled", "incomplete_expired"):
        api.subscriptions.cancel(session["subscription"])
    return True


def settle_payments() -> None:
    now = timezone.now()
    for order in Order.objects.filter(status="paying"):
        try:
            settle_order(order, may_cancel=now - order.begun_at > timedelta(hours=1))
        except Exception:  # One order must not keep the others open.
            logger.exception("The payment of order %s could not be settled.", order.pk)

    for order in Order.objects.filter(status="paying"):
        # A debit can take 14 business days. Without a session or an intent, Stripe cannot be asked at all.
        limit = timedelta(days=21) if order.session or order.intent else timedelta(days=1)
        if now - order.begun_at > limit:
            logger.error("Order %s has been paying since %s. Look its payment up at Stripe.", order.pk, order.begun_at)


def record_paid_invoices() -> None:
    since = timezone.now() - timedelta(days=35)
    found = STRIPE.client.v1.invoices.list({"status": "paid", "created": {"gte": int(since.timestamp())}, "limit": 100})
    for each in found.auto_paging_iter():
        invoice = each.to_dict()
        if orders.read_order_id(invoice):
            orders.record_invoice(invoice, list_lines(invoice))
