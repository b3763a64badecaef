"""Run the operations of the example's marketplace as a release had them, behind today's routes."""

import subprocess
from contextlib import contextmanager
from unittest.mock import patch

from django.test import override_settings

from django_idempotency.recovery.sweeping import load_operations
from tests.support.repository.releases import ROOT

CHECKOUT = "example_project.marketplace.checkout"


def declare_operations_of(commit, stand_in):
    """Return the operations by the names of their functions. They replace today's in the registry."""
    file = f"{commit}:example_project/marketplace/checkout.py"
    code = subprocess.check_output(["git", "show", file], cwd=ROOT, text=True)
    released = {"__name__": CHECKOUT, "__package__": "example_project.marketplace"}
    with override_settings(STRIPE_API_KEY="sk_test_none", STRIPE_URL=stand_in.url):
        exec(code, released)
    return {name: released[name] for name in ("pay_order", "pay", "buy", "refund")}


@contextmanager
def use_operations_of(commit, stand_in):
    with patch.dict(load_operations()), patch.multiple(CHECKOUT, **declare_operations_of(commit, stand_in)):
        yield
