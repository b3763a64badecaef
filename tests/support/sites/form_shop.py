"""The payment and the refund of docs/how-to/form-payments.md, as printed, with what the guide leaves to its reader."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest
from django import forms

from django_idempotency.operations import Declined, NotExecuted
from example_project.payments import models
from tests.support.repository.recipes import run_recipe


class PaymentForm(forms.Form):
    card = forms.CharField(widget=forms.HiddenInput)


class Processor:
    """Takes keys, and declines a token with "wrong" in it. One with "slow" stays pending.

    Each request meets the next of ``faults``.
    """

    def __init__(self):
        self.faults = []
        """Each is "decline", "away", "lost answer", or a function that runs while the caller waits."""
        self.asked = []
        self.executed = {}

    def charge(self, amount, card, *, key, timeout):
        return self._execute(key, (amount, card), is_declined="wrong" in card)

    def refund(self, charge, *, key, timeout):
        return self._execute(key, charge)

    def _execute(self, key, request, *, is_declined=False):
        self.asked.append(request)
        fault = self.faults.pop(0) if self.faults else None
        if fault == "away":
            raise NotExecuted
        if is_declined or fault == "decline":
            raise Declined
        self.executed.setdefault(key, request)
        if fault == "lost answer":
            raise TimeoutError
        if fault:
            fault()
        return {"id": f"ch_{key}", "status": "pending" if "slow" in str(request) else "paid"}

    @property
    def ledger(self):
        return list(self.executed.values())


def run_in_shop(words, processor, *, guide="form-payments.md"):
    """Return what a block of the guide defines, in an app that has the order of the guide for any processor."""
    shop = SimpleNamespace()
    with pytest.MonkeyPatch.context() as patched:
        patched.setitem(sys.modules, "shop", shop)
        patched.setitem(sys.modules, "shop.models", models)
        patched.setitem(sys.modules, "shop.operations", SimpleNamespace(PAID=("paid",)))
        shop.orders = run_recipe("processors.md", "# shop/orders.py", __package__="shop")
        return run_recipe(guide, words, __package__="shop", PaymentForm=PaymentForm, processor=processor)
