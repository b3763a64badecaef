"""Handles Stripe's events, for both the shop's own webhook and dj-stripe."""

from __future__ import annotations

from typing import Any

from . import orders
from .checkout import STRIPE


def handle_event(event: dict[str, Any]) -> None:
    match event["type"]:
        case "checkout.session.completed" | "checkout.session.async_payment_succeeded" | "checkout.session.expired":
            orders.record_session(event["data"]["object"])
        case "checkout.session.async_payment_failed":
            orders.record_session(event["data"]["object"], has_failed=True)
        case "invoice.paid":
            invoice = event["data"]["object"]
            orders.record_invoice(invoice, list_lines(invoice))
        case "payment_intent.succeeded":
            orders.record_intent(event["data"]["object"])
    STRIPE.answer(event)


def list_lines(invoice: dict[str, Any]) -> list[dict[str, Any]]:
    if not invoice["lines"]["has_more"]:
        return list(invoice["lines"]["data"])
    lines = STRIPE.client.v1.invoices.line_items.list(invoice["id"])
    return [line.to_dict() for line in lines.auto_paging_iter()]
