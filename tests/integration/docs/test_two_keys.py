"""The test of two keys and one order that the guide to testing payments prints, and what it notices."""

from __future__ import annotations

import pytest

from example_project.payments import orders
from example_project.payments.models import Order
from tests.support.repository.recipes import run_recipe

pytestmark = pytest.mark.wide


@pytest.fixture
def printed_test():
    return run_recipe("test-payments.md", "def test_two_keys").test_two_keys_charge_an_order_once


def test_the_printed_test_of_two_keys_passes_on_the_example(db, printed_test):
    printed_test(db)


@pytest.mark.parametrize("refused", [[], ["paid"]], ids=["no guard", "only a paid order is refused"])
def test_the_printed_test_of_two_keys_fails_if_a_second_attempt_can_begin(db, printed_test, monkeypatch, refused):
    def begin(order_id, attempt, shown):
        order = Order.objects.get(pk=order_id)
        return None if order.status in refused else order.amount

    monkeypatch.setattr(orders, "begin", begin)
    with pytest.raises(AssertionError) as failure:
        printed_test(db)
    assert failure.traceback[-1].locals["charge"].call_count == 2
