"""The tasks of the marketplace. Celery's workers find them in this module."""

from __future__ import annotations

from celery import shared_task
from django.conf import settings

from .receipts import send_receipt

__all__ = ["check_payments", "send_receipt"]


@shared_task(name="marketplace.check_payments")
def check_payments() -> None:
    """Ask Stripe about each open payment and refund. This is safe to repeat, so it needs no key."""
    if not settings.STRIPE_API_KEY:
        return
    from . import reconciliation  # Imported here, so that a worker starts without the extra "stripe".

    reconciliation.check_payments()
    reconciliation.check_refunds()
