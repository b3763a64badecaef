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
            orders.record_invoice(event["data"]["object"])
        case "payment_intent.succeeded":
            orders.record_renewal(event["data"]["object"])
    STRIPE.answer(event)
