"""Payments that fail, and the causes by which they are grouped."""

import pytest
from django.db.models import Count

from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.operations import System
from django_idempotency.storage.ages import unfinished_keys
from django_idempotency.storage.causes import cause_of_claim, system_of_claim


def fail_to_pay(workshop, answer="yes", book=dict, resolver=None, name=lambda: "charge"):
    bank = System("bank", takes_keys=resolver is None, resolver=resolver)

    def pay(op):
        op.call(name(), workshop.send("charge", answer), system=bank)
        op.phase("book", book)
        return op.finish(dict)

    called = workshop.declare(pay, systems=[bank])
    with pytest.raises((OutcomeUnknown, SystemExit)):
        workshop.run(called)
    workshop.lapse()
    return called


def groups(workshop):
    keys = unfinished_keys(workshop.alias).values(system=system_of_claim(), cause=cause_of_claim())
    return [(group["system"], group["cause"]) for group in keys.annotate(n=Count("*"))]
