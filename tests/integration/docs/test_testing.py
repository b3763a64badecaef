"""The code that the guide for tests shows whole, run as it is printed there."""

from __future__ import annotations

import pytest

# What the guide shows begins here.
from django.test import TransactionTestCase

from django_idempotency.testing import RetrySafety
from example_project.payments.factories import AccountFactory
from example_project.payments.models import Charge


def test_charging_is_safe_to_retry(retry_safety):
    account = AccountFactory(funds=100_00)
    body = {"account": account.pk, "amount": 42_00, "currency": "EUR"}
    retry_safety.check("/api/charges/", body, user=account.owner, effects=Charge.objects.count)


class ChargeTests(TransactionTestCase):
    def test_charging_is_safe_to_retry(self):
        account = AccountFactory(funds=100_00)
        body = {"account": account.pk, "amount": 42_00, "currency": "EUR"}
        RetrySafety().check("/api/charges/", body, user=account.owner, effects=Charge.objects.count)


# And here it ends.
pytest_plugins = ["django_idempotency.testing.fixtures"]
pytestmark = pytest.mark.usefixtures("own_flush")
