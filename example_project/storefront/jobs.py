"""Not named ``tasks``, because Celery would import it in a project without the extra ``stripe`` too."""

import logging
from datetime import timedelta
from typing import Any

import stripe
from celery import shared_task
from django.db import transaction
from django.db.models import F
from django.utils import timezone

from . import payments
from .account import STRIPE
from .models import Payment, Refund
from .reversals import record_reversals

logger = logging.getLogger(__name__)

CANCEL_AFTER = timedelta(days=7)
"""Since the Pay button was last shown. Raise it if customers may take longer to pay by a voucher or a transfer."""

REPORT_AFTER = timedelta(days=21)
CHECK_REVERSALS_FOR = timedelta(days=90)


@shared_task(name="shop.check_payments")
def check_payments() -> None:
    """Settle payments whose customer has left, or whose events were lost.

    Run it hourly at most. Stripe allows 500 reads for each transaction on average, and an abandoned intent takes 170.
    """
    for payment in Payment.objects.filter(status="paying"):
        age = timezone.now() - payment.tried_at
        if age > REPORT_AFTER:
            logger.error("%s has been open for %s days.", payment, age.days)
        try:
            with transaction.atomic():
                payments.refresh(payments.lock_order(payment.order_id), cancel=age > CANCEL_AFTER)
        except stripe.StripeError:
            logger.exception("%s was not checked.", payment)

    # A stale order.save() can write an old cart over the one that was paid.
    for payment in Payment.objects.filter(status="paid").exclude(amount=F("order__amount")):
        logger.error("%s has another amount than its order.", payment)


@shared_task(name="shop.check_reversals")
def check_reversals() -> None:
    """Find refunds and disputes whose events were lost. Each order that has one takes two requests in each run."""
    since = timezone.now() - CHECK_REVERSALS_FOR
    recent: Any = {"created": {"gte": int(since.timestamp())}, "limit": 100}
    refunds = STRIPE.client.v1.refunds.list(recent).auto_paging_iter()
    disputes = STRIPE.client.v1.disputes.list(recent).auto_paging_iter()
    intents = {refund.payment_intent for refund in refunds} | {dispute.payment_intent for dispute in disputes}
    for payment in Payment.objects.filter(intent__in=intents):
        try:
            record_reversals(payment)
        except stripe.StripeError:
            logger.exception("%s was not checked.", payment)

    unfinished = Refund.objects.filter(status__in=["sending", "pending", "requires_action"])
    for refund in unfinished.filter(created_at__lt=timezone.now() - REPORT_AFTER):
        logger.error("%s is still %s.", refund, refund.status)
