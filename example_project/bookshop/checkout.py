"""The operations that call Stripe.

The sweeper finds them through the URLs. It would import a module named ``operations`` by itself, but then the rest of
the example would need the extra ``stripe``.

The pages call neither ``renew`` nor ``charge_promptly``. These two show how to charge a saved card beside Checkout.
Never give a customer the client secret of their intents: a declined intent could then be paid beside a new attempt. If
you decide one of their calls by hand and it has taken effect, enter the whole intent as its result.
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
    """Charge a saved card for one month of a membership. The month's bill is an order, which has a Pay button too.

    The status is 201 if this charge has paid the month, 200 if it was paid before, 202 while it is being paid, and 402
    if it stays unpaid. After a failure, queue the task again, with this card or another. A card that was declined eight
    times is not tried again for this bill. Until an attempt has failed, another card raises ``KeyReused``.

    Never ``save()`` a bill that you have read without a lock. That can reopen a paid bill, which is then charged again.
    """
    attempt = op.derived_key("charge")
    has_begun = op.phase("begin", lambda: orders.begin_renewal(orders.bill_month(order, month), attempt, card))
    bill = Order.objects.get(renewal__order=order, renewal__month=month)
    if not has_begun:
        if bill.status == "failed" and orders.is_card_given_up(bill.pk, card):
            return op.finish(lambda: orders.refuse_card(bill.pk), status=402)
        return op.finish(lambda: None, status=200 if bill.status == "paid" else 202)
    params = describe_charge(customer, card)
    params["metadata"] = {"renews": order}
    try:
        intent = STRIPE.payment_intents.create(op, "charge", params)
    except Declined as declined:
        result = declined.result or {}  # A person who decides the call may enter no result.

        def record_decline() -> dict[str, str | None]:
            orders.fail(bill.pk, attempt)
            if result.get("payment_intent"):  # Without an intent, the request has not reached the bank.
                orders.count_decline(attempt)
            return {"code": result.get("code")}

        return op.finish(record_decline, status=402)
    return finish_with_intent(op, intent)


@operation("bookshop.charge_promptly", systems=STRIPE.systems)
def charge_promptly(op: Op, *, order: str, customer: str, card: str) -> Answer:
    """Charge a saved card soon or not at all: reserve the money, and capture it if the order is at most 15 minutes old.

    A capture that was sent without an answer is still finished later. The status is 201 if the order is paid now, 202
    while Stripe is processing, 402 if nothing was charged, and 409 if the order was paid or being paid.
    """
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
