"""Payments that wait for a bank."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone

from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.models import IdempotencyKey, OldestInFlight
from django_idempotency.operations import System, operation

from .outside import OUTSIDE
from .workshops import run_once

BANK = System("bank", retention=timedelta(hours=8))


@operation("incident.pay", downstream_takes_keys=True, systems=[BANK])
def pay(op):
    op.phase("payment", lambda: 1)
    op.call("debit", OUTSIDE.send, system=BANK)
    return op.finish(dict)


def leave_waiting(number, *, error=TimeoutError, **changes):
    """Let a payment fail ten minutes ago, and copy it until there are so many. They are due."""

    def fail(key):
        raise error

    key = str(uuid4())
    OUTSIDE.answer = fail
    with pytest.raises(OutcomeUnknown):
        run_once(pay, scope="tests", key=key, parameters={})
    OUTSIDE.works()
    then = timezone.now() - timedelta(minutes=10, seconds=1)
    first = IdempotencyKey.objects.filter(key=key)
    first.update(**{"claimed_at": then, "lease_expires_at": then, "sweep_after": None} | changes)
    row = first.values().get()
    IdempotencyKey.objects.bulk_create(IdempotencyKey(**row | {"id": uuid4()}) for _ in range(number - 1))
    return IdempotencyKey.objects.get(pk=row["id"])


def record_backlog(*numbers):
    """Record how many keys waited in each minute before this one."""
    now = timezone.now().replace(second=0, microsecond=0)
    OldestInFlight.objects.bulk_create(
        OldestInFlight(minute=now - timedelta(minutes=ago), endpoint="incident.pay:RUN", seconds=60, waiting=number)
        for ago, number in enumerate(reversed(numbers), 1)
    )
