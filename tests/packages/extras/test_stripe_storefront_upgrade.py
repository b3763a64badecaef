"""The example's storefront while it is upgraded from 0.8.0, which had `collect` in its README."""

import subprocess
from contextlib import contextmanager
from datetime import date, timedelta
from unittest.mock import patch

import pytest
from django.db import connection
from django.db.migrations.loader import MigrationLoader

from django_idempotency import functions
from django_idempotency.recovery.sweeping import load_operations
from django_idempotency.testing import recover_operations
from example_project.storefront.models import Invoice, Order, Payment
from tests.support.repository.releases import RELEASES, ROOT
from tests.support.repository.walkthrough import blocks_of

from .paying.storefront import load, run_task
from .storefront_helpers import list_refunds

pytestmark = pytest.mark.full


def read_released(file):
    return subprocess.check_output(["git", "show", f"{RELEASES['0.8.0']}:{file}"], cwd=ROOT, text=True)


@contextmanager
def use_released(module, operation, code=None):
    """Replace an operation by that of 0.8.0, in its module and in the registry."""
    today = load(module)
    released = {"__name__": today.__name__, "__package__": today.__package__}
    with patch.dict(load_operations(), clear=True), patch.dict(functions._functions, clear=True):
        exec(code or read_released(f"example_project/storefront/{module}.py"), released)
        with patch.object(today, operation, released[operation]):
            yield


@pytest.mark.parametrize("fault", ["lost request", "lost answer"])
@pytest.mark.parametrize(("card", "status"), [("card", "paid"), ("declined", "open"), ("sepa", "paying")])
def test_an_invoice_that_0_8_0_began_to_collect_is_finished(shop, settings, monkeypatch, fault, card, status):
    settings.STRIPE_API_KEY = "sk_test_none"
    monkeypatch.setattr("django_idempotency.stripe.Stripe", lambda key: load("account").STRIPE)
    (code,) = (block.text for block in blocks_of(read_released("README.md")) if "@operation" in block.text)
    invoice = Invoice.objects.create(amount=1000, customer="cus_1", payment_method=card)
    shop.stripe.faults["payment_intent"] = [fault]
    with use_released("collecting", "collect", code):
        assert run_task(load("collecting").collect, invoice_id=invoice.pk, day=date(2027, 1, 1)).status_code == 503
    recover_operations(after=timedelta(minutes=5))
    assert (Invoice.objects.get().status, len(shop.stripe.all("payment_intent"))) == (status, 1)


@pytest.mark.parametrize("fault", ["lost request", "lost answer"])
@pytest.mark.parametrize(("card", "status"), [("card", 201), ("declined", 402), ("sepa", 202)])
def test_a_charge_of_a_saved_card_that_0_8_0_began_is_finished(store, fault, card, status):
    store.stripe.faults["payment_intent"] = [fault]
    with use_released("saved_cards", "charge_saved_card"):
        assert store.charge(card) == 503
    assert [answer.status for answer in recover_operations(after=timedelta(minutes=5))] == [status]
    assert (len(store.intents), Order.objects.get().status) == (1, "paid" if card == "card" else "open")


@pytest.mark.parametrize("fault", ["lost request", "lost answer"])
def test_a_refund_that_0_8_0_began_is_finished(paid, fault):
    paid.stripe.faults["refund"] = [fault]
    with use_released("refunds", "refund"):
        assert paid.refund(seen=0) == 503
    recover_operations(after=timedelta(minutes=5))
    assert (list_refunds(), len(paid.stripe.all("refund"))) == ([(1000, "pending")], 1)


def test_the_models_of_0_8_0_still_write_after_the_migration(shop):
    released = MigrationLoader(connection).project_state(("storefront", "0001_initial")).apps.all_models["storefront"]
    order = released["order"].objects.create(owner_id=shop.user.pk, items=["tea"], amount=1000)
    released["payment"].objects.create(order=order)
    released["refund"].objects.create(id="first", order=order, amount=100)
    released["invoice"].objects.create(amount=1000, customer="cus_1")
    assert list(Payment.objects.values_list("is_processing", "order__is_invoice")) == [(False, False)]
    assert (list_refunds(), Invoice.objects.count()) == ([(100, "sending")], 1)
