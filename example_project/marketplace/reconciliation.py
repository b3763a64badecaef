"""The periodic job: bring the books up to date with Stripe even if no event arrives, and log what stays open."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta

from django.db import transaction
from django.utils import timezone

from . import books
from .checkout import STRIPE, cancel_if_waiting
from .models import Payment, Refund

logger = logging.getLogger(__name__)

CANCEL_AFTER = timedelta(days=1)
"""How long a payment may wait for its customer."""

LOG_AFTER = timedelta(days=2)
"""By then, the sweeper has ended a request to Stripe, and this job has canceled a payment that waits."""

BANKS_TAKE = timedelta(days=21)
"""How long a debit may be processing, or a refund pending, before it is logged."""

REFUNDS_FAIL_WITHIN = timedelta(days=30)
"""For how long a refund that has succeeded is watched."""


def check_payments() -> None:
    # A failed payment is open too: whoever has its client secret can pay it until it is canceled.
    payments = Payment.objects.exclude(status__in=["succeeded", "canceled"]).exclude(status="failed", intent=None)
    for payment in payments:
        with log_errors(f"The payment {payment}"):
            check_payment(payment)


def check_payment(payment: Payment) -> None:
    age = timezone.now() - payment.created_at
    if payment.intent is None:  # Only its operation can find out whether Stripe has got the request.
        if age > LOG_AFTER:
            logger.error("The payment %s has no answer from Stripe. Look for its operation in the admin.", payment)
        return

    if age > CANCEL_AFTER:
        intent = cancel_if_waiting(payment.intent)
    else:
        intent = STRIPE.client.v1.payment_intents.retrieve(payment.intent)
    with transaction.atomic():
        books.record_payment(payment.pk, intent.id, intent.status)

    longest = BANKS_TAKE if intent.status == "processing" else LOG_AFTER
    if intent.status not in ("succeeded", "canceled") and age > longest:
        logger.error("The payment %s still has the status %s after %s days.", payment, intent.status, age.days)


def check_refunds() -> None:
    with log_errors("The list of refunds"):
        check_recent_refunds()
    for refund in Refund.objects.filter(status="pending"):
        with log_errors(f"The refund {refund}"):
            check_refund(refund)
    for payment in Payment.objects.filter(refunding_since__lt=timezone.now() - LOG_AFTER):
        logger.error(
            "A refund of the payment %s has no answer from Stripe, and blocks further refunds. Look for its operation "
            "in the admin. If a person has ended the operation, clear the payment's refunding_since.",
            payment,
        )


def check_recent_refunds() -> None:
    """Record the refunds from Stripe's dashboard, and those that have failed after they had succeeded."""
    since = timezone.now() - REFUNDS_FAIL_WITHIN
    listed = STRIPE.client.v1.refunds.list({"created": {"gte": int(since.timestamp())}, "limit": 100})
    for stripe_refund in listed.auto_paging_iter():
        intent_id = stripe_refund.payment_intent
        if intent_id and Payment.objects.filter(intent=intent_id).exists():
            with log_errors(f"The refund {stripe_refund.id}"), transaction.atomic():
                books.record_refund(stripe_refund.to_dict())


def check_refund(refund: Refund) -> None:
    stripe_refund = STRIPE.client.v1.refunds.retrieve(refund.pk)
    with transaction.atomic():
        recorded = books.record_refund(stripe_refund.to_dict())
    age = timezone.now() - refund.created_at
    if recorded["status"] == "pending" and age > BANKS_TAKE:
        logger.error("The refund %s is still pending after %s days.", refund, age.days)


@contextmanager
def log_errors(subject: str) -> Iterator[None]:
    """Keep one failure from stopping the other checks. The next run tries again."""
    try:
        yield
    except Exception:
        logger.exception("%s could not be checked.", subject)
