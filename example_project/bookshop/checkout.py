"""The operations that call Stripe.

In your project, name this module ``operations``, so that the sweeper imports it by itself. Here it is imported through
the URLs instead, so that the rest of the example runs without the extra ``stripe``.
"""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from datetime import timedelta
from inspect import unwrap
from typing import Any
from urllib.parse import urljoin

import stripe
from celery import shared_task
from django.urls import reverse

from django_idempotency.functions import once
from django_idempotency.operations import Answer, Declined, Op, operation
from django_idempotency.tasks import IdempotentTask

from . import orders
from .account import STRIPE
from .models import Order, Product
from .settling import settle_order

logger = logging.getLogger(__name__)

PRICE = 2000
"""The price of a book, and of a month in the club, in euro cents."""


@operation("bookshop.pay_order", systems=STRIPE.systems)
def pay_order(op: Op, *, order: str, site: str) -> Answer:
    order_page = urljoin(site, reverse("bookshop:order", args=[order]))
    attempt = op.derived_key("session")
    if not op.phase("begin", lambda: orders.begin(order, attempt)):
        return op.finish(lambda: None, status=303, headers=[("Location", order_page)])
    params = op.phase("params", lambda: describe_session(order, order_page))
    try:
        session = STRIPE.call(op, "session", STRIPE.client.v1.checkout.sessions.create, params, is_harmless=True)
    except Declined:
        return op.finish(lambda: orders.fail(order, attempt), status=303, headers=[("Location", order_page)])

    def save_session() -> None:
        Order.objects.filter(pk=order, attempt=attempt).update(session=session["id"])

    return op.finish(save_session, status=303, headers=[("Location", session["url"])])


@operation("bookshop.start_checkout", systems=STRIPE.systems)
def start_checkout(op: Op, *, owner: int, product: str, site: str) -> Answer:
    """Place an order and pay it, with one click. Each key places another order."""
    order = op.phase("order", lambda: Order.objects.create(owner_id=owner, product=product).pk)
    answer: Answer = unwrap(pay_order)(op, order=order, site=site)  # Its steps become those of this operation.
    return answer


def expire_left_session(order: Order) -> None:
    """End an attempt that waits for the customer, so that another one can begin."""
    try:
        settle_order(order, may_cancel=True)
    except stripe.StripeError:
        logger.exception("Order %s keeps its attempt, which may still succeed.", order.pk)


def describe_session(order: str, order_page: str) -> dict[str, Any]:
    product = Order.objects.get(pk=order).product
    price = {"currency": "eur", "unit_amount": PRICE, "product_data": {"name": Product(product).label}}
    in_two_hours = int(time.time()) + 2 * 3600
    params = {"mode": "payment", "success_url": order_page, "expires_at": in_two_hours, "metadata": {"order": order}}
    if product == Product.CLUB:
        price["recurring"] = {"interval": "month"}
        params["mode"] = "subscription"
        params["subscription_data"] = {"metadata": {"order": order}}
    params["line_items"] = [{"price_data": price, "quantity": 1}]
    return params


@shared_task(base=IdempotentTask, autoretry_for=(Exception,), give_up_after=timedelta(hours=13))
@once(key=orders.make_renewal_key)
@operation("bookshop.renew", systems=STRIPE.systems, give_up_after=timedelta(hours=12))
def renew(op: Op, *, order: str, month: str, customer: str, card: str) -> Answer:
    attempt = op.derived_key("charge")
    has_begun = op.phase("begin", lambda: orders.begin(orders.bill_month(order, month), attempt))
    bill = Order.objects.get(renewal__order=order, renewal__month=month)
    if not has_begun:
        return op.finish(lambda: None, status=200 if bill.status == "paid" else 202)
    params = describe_charge(customer, card)
    params["metadata"] = {"renews": order}
    try:
        intent = STRIPE.payment_intents.create(op, "charge", params)
    except Declined as declined:
        code = (declined.result or {}).get("code")  # A person who decides the call may enter no result.

        def record_decline() -> dict[str, str | None]:
            orders.fail(bill.pk, attempt)
            return {"code": code}

        return op.finish(record_decline, status=402)
    return finish_with_intent(op, intent)


@operation("bookshop.charge_promptly", systems=STRIPE.systems)
def charge_promptly(op: Op, *, order: str, customer: str, card: str) -> Answer:
    attempt = op.derived_key("authorize")
    if not op.phase("begin", lambda: orders.begin(order, attempt)):
        return op.finish(lambda: None, status=409)
    intents = STRIPE.client.v1.payment_intents
    params = describe_charge(customer, card)
    params["capture_method"] = "manual"
    params["metadata"] = {"pays": order}
    try:
        intent = STRIPE.payment_intents.create(op, "authorize", params)
    except Declined:
        return op.finish(lambda: orders.fail(order, attempt), status=402)

    is_late = op.phase("is late", lambda: orders.find_age(order) > timedelta(minutes=15))
    if not is_late:
        with suppress(Declined):  # Stripe captures only an intent that has the status requires_capture.
            captured = STRIPE.call(op, "capture", intents.capture, intent["id"])
            return finish_with_intent(op, captured)

    try:
        intent = STRIPE.call(op, "cancel", intents.cancel, intent["id"], keep_trying=True)
    except Declined:  # The intent is canceled already, or it is processing, or it has succeeded.
        intent = intents.retrieve(intent["id"]).to_dict()
    return finish_with_intent(op, intent)


def finish_with_intent(op: Op, intent: dict[str, Any]) -> Answer:
    if intent["status"] == "succeeded":
        status = 201
    elif orders.has_intent_failed(intent):
        status = 402
    else:
        status = 202
    return op.finish(lambda: orders.record_intent(intent), status=status)


def describe_charge(customer: str, card: str) -> dict[str, Any]:
    """Return the parameters that charge a saved card."""
    return {
        "amount": PRICE,
        "currency": "eur",
        "customer": customer,
        "payment_method": card,
        "confirm": True,
        "off_session": True,
    }
