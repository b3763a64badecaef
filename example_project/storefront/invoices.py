"""The periodic job for the operation ``collect``."""

# What the guide shows begins here.
# shop/tasks.py, at the end
import logging
from datetime import timedelta

import stripe
from celery import shared_task
from django.utils import timezone

from .account import STRIPE
from .models import Invoice

logger = logging.getLogger(__name__)


@shared_task(name="shop.check_invoices")
def check_invoices() -> None:
    paying = Invoice.objects.filter(status="paying")
    for intent in paying.exclude(intent="").values_list("intent", flat=True):
        try:
            status = STRIPE.client.v1.payment_intents.retrieve(intent).status
        except stripe.StripeError:
            logger.exception("The intent %s was not checked.", intent)
            continue
        if status == "succeeded":
            paying.filter(intent=intent).update(status="paid")
        elif status in ("requires_payment_method", "canceled"):
            paying.filter(intent=intent).update(status="open", intent="")

    for invoice in paying.filter(tried_on__lt=timezone.now().date() - timedelta(days=21)):
        logger.error("%s has been paying since %s.", invoice, invoice.tried_on)


# And here it ends.
