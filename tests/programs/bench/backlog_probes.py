"""What ``backlog`` runs in its measured processes."""

import logging
import time
from contextlib import suppress
from datetime import timedelta
from functools import cache
from uuid import uuid4

from django.db import connection
from django.db.models import F
from django.utils.timezone import now

from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.core.keys_and_ids import record_id
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.operations.definitions import Happened
from django_idempotency.recovery.outside_answers import answer_call
from django_idempotency.recovery.sweeping import SweepOutcome, sweep

from .models import Entry, Payment

HOUR = timedelta(hours=1)
_failures = []


def charge(key):
    if _failures:
        raise _failures.pop()
    return f"charge-{key}"


@once(key="{order}")
@operation("bench.pay_at_bank", downstream_takes_keys=True)
def pay(op, *, order):
    payment = op.phase("payment", lambda: Payment.objects.create(amount=1250, currency="EUR", reference=order).pk)
    charged = op.call("charge", charge)
    return op.finish(lambda: [charged, Entry.objects.create(payment_id=payment, amount=1250).pk])


@cache
def _find_scope():
    return IdempotencyKey.objects.get(state="in_flight").scope


def _leave_unanswered(*, pause):
    """Return the id and the derived key of a new payment whose call has timed out, and whose lease is over."""
    order = str(uuid4())
    _failures.append(TimeoutError())
    with suppress(OutcomeUnknown):
        pay(order=order)
    claims = IdempotencyKey.objects.filter(id=record_id(_find_scope(), order))
    claims.update(lease_expires_at=now() - HOUR, sweep_after=now() + pause)
    claim = claims.get()
    return claim.id, claim.steps[-1]["key"]


def fill(number):
    from tests.support.databases.backlogs import copy_claim

    logging.disable(logging.ERROR)  # Each payment that is held would log one.
    copy_claim("default", *_leave_unanswered(pause=HOUR), number - 1)


def make_all_due():
    IdempotencyKey.objects.filter(state="in_flight").update(sweep_after=F("lease_expires_at"))
    if connection.vendor == "postgresql":  # Otherwise autovacuum would do it during the measurement.
        with connection.cursor() as cursor:
            cursor.execute("VACUUM idempotency_key_in_flight")


def _time(act, expected):
    began = time.perf_counter()
    result = act()
    seconds = time.perf_counter() - began
    if result != expected:
        raise RuntimeError(f"Expected {expected}, and got {result}.")
    return seconds


def time_start():
    return _time(lambda: list(sweep("default", limit=1)), [])


@cache
def _start_sweep():
    return sweep("default", limit=10**9)


def time_swept_key():
    _leave_unanswered(pause=-HOUR)  # So the backlog keeps its size.
    return _time(lambda: next(_start_sweep()).outcome, SweepOutcome.FINISHED)


def time_known_answer():
    _, derived_key = _leave_unanswered(pause=HOUR)
    return _time(lambda: answer_call(derived_key, Happened("charge")), True)


def time_unknown_answer():
    return _time(lambda: answer_call(uuid4(), Happened("charge")), False)
