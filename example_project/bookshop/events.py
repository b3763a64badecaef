"""Handles Stripe's events, for both the shop's own webhook and dj-stripe."""

from __future__ import annotations

import logging
from typing import Any

from . import orders
from .account import STRIPE

logger = logging.getLogger(__name__)


def handle_event(event: dict[str, Any]) -> None:
    match event["type"]:
        case "checkout.session.completed" | "checkout.session.async_payment_succeeded" | "checkout.session.expired":
            orders.record_session(event["data"]["object"])
        case "checkout.session.async_payment_failed":
            session = event["data"]["object"]
            # An order with a subscription stays "paying" until settle_order has canceled that subscription.
            orders.record_session(session, has_failed=session["mode"] == "payment")
        case "invoice.paid":
            invoice = event["data"]["object"]
            orders.record_invoice(invoice, list_lines(invoice))
        case "payment_intent.succeeded" | "payment_intent.payment_failed" | "payment_intent.canceled":
            orders.record_intent(event["data"]["object"])
        case "charge.dispute.created":
            dispute = event["data"]["object"]
            logger.error("The payment %s is disputed. See %s at Stripe.", dispute["payment_intent"], dispute["id"])
    STRIPE.answer(event)


def list_lines(invoice: dict[str, Any]) -> list[dict[str, Any]]:
    if not invoice["lines"]["has_more"]:
        return list(invoice["lines"]["data"])
    lines = STRIPE.client.v1.invoices.line_items.list(invoice["id"])
    return [line.to_dict() for line in lines.auto_paging_iter()]
