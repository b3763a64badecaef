"""Run the operations of the example's marketplace as a release had them, behind today's routes."""

import subprocess
from contextlib import contextmanager
from importlib import import_module
from unittest.mock import patch

from django.test import override_settings

from django_idempotency.recovery.sweeping import load_operations
from tests.support.releases import ROOT


@contextmanager
def use_operations_of(commit, stand_in):
    checkout = import_module("example_project.marketplace.checkout")
    file = f"{commit}:example_project/marketplace/checkout.py"
    code = subprocess.check_output(["git", "show", file], cwd=ROOT, text=True)
    released = {"__name__": checkout.__name__, "__package__": checkout.__package__}
    with patch.dict(load_operations()):
        with override_settings(STRIPE_API_KEY="sk_test_none", STRIPE_URL=stand_in.url):
            exec(code, released)
        with patch.multiple(checkout, **{name: released[name] for name in ("pay_order", "pay", "buy", "refund")}):
            yield
