"""Operations that run once for each order, and a sweep that does not wait for them to become stale."""

from datetime import timedelta
from uuid import uuid4

from django.utils import timezone

from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.recovery.sweeping import sweep


def by_order(function, **options):
    return once(key="{order}")(operation(f"orders.{uuid4()}", downstream_takes_keys=True, **options)(function))


def sweep_now():
    past = timezone.now() - timedelta(hours=1)
    IdempotencyKey.objects.update(lease_expires_at=past, sweep_after=past)
    return list(sweep("default", limit=10))
