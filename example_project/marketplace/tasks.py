from __future__ import annotations

from datetime import timedelta

from celery import shared_task
from django.conf import settings
from django.core.mail import send_mail

from django_idempotency.functions import once
from django_idempotency.tasks import IdempotentTask

from ..payments.money import format_money
from .models import Payment


@shared_task(
    base=IdempotentTask,
    name="marketplace.receipt",
    autoretry_for=(Exception,),
    give_up_after=timedelta(hours=12),
    resend_after=timedelta(minutes=5),
)
@once(key="{staged_id}")
def send_receipt(payment: str, staged_id: str) -> None:
    """Email a receipt. ``stage`` adds ``staged_id``, which stays the same if the task is delivered twice."""
    row = Payment.objects.get(pk=payment)
    text = f"We have received {format_money(row.amount, 'EUR')}."
    send_mail(f"Receipt for {payment}", text, None, [row.owner.email])


@shared_task(name="marketplace.check_payments")
def check_payments() -> None:
    """Ask Stripe about each open payment and refund. This is safe to repeat, so it needs no key."""
    if not settings.STRIPE_API_KEY:
        return
    from . import reconciliation  # Imported here, so that a worker starts without the extra "stripe".

    reconciliation.check_payments()
    reconciliation.check_refunds()
