"""What Celery does for the example: it mails receipts."""

from __future__ import annotations

from datetime import timedelta

from celery import shared_task

from django_idempotency.tasks import IdempotentTask

from . import receipts

# Tried again after any error: this message is all that is left of the job, and Celery acknowledges what failed.
receipt = shared_task(
    base=IdempotentTask, name="payments.receipt", autoretry_for=(Exception,), give_up_after=timedelta(days=7)
)(receipts.receipt)
