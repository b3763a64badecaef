"""The task that mails a receipt."""

from __future__ import annotations

from datetime import timedelta

from celery import shared_task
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
# Records know the function by this name. Under another one, a receipt that was sent could be sent again.
@once(key="{staged_id}", name="example_project.marketplace.tasks.send_receipt")
def send_receipt(payment: str, staged_id: str) -> None:
    """Email a receipt. ``stage`` adds ``staged_id``, which stays the same if the task is delivered twice."""
    row = Payment.objects.get(pk=payment)
    text = f"We have received {format_money(row.amount, 'EUR')}."
    send_mail(f"Receipt for {payment}", text, None, [row.owner.email])
