"""The payment in the README as it is printed there, with the job of its guide, against the stand-in for Stripe."""

import sys
from datetime import date, timedelta
from functools import partial

import pytest

from django_idempotency import IdempotencyError
from django_idempotency.stripe import Stripe
from django_idempotency.testing import recover_operations
from example_project.storefront import models
from example_project.storefront.models import Invoice
from tests.support.recipes import run_recipe

from .bookshop_fixtures import shop
from .paying.storefront import load
from .stripe_stand_in import error

__all__ = ["shop"]

pytestmark = pytest.mark.full

MONDAY, TUESDAY = date(2020, 1, 6), date(2020, 1, 7)


@pytest.fixture
def collect(shop, settings, monkeypatch):
    settings.STRIPE_API_KEY = "sk_test_none"
    monkeypatch.setattr("django_idempotency.stripe.Stripe", partial(Stripe, base_addresses={"api": shop.stripe.url}))
    monkeypatch.setitem(sys.modules, "shop.models", models)
    recipe = run_recipe("../../README.md", "@operation", __package__="shop")
    invoice = Invoice.objects.create(amount=1000, customer="cus_1")

    def collect(card, day):
        Invoice.objects.update(payment_method=card)
        return recipe.collect(invoice_id=invoice.pk, day=day).status, Invoice.objects.get().status

    return collect


@pytest.mark.parametrize("card", ["declined", "3ds"])
def test_a_declined_card_gets_402_for_that_day_and_a_good_one_pays_on_the_next(collect, card):
    results = [collect(card, MONDAY), collect("card", MONDAY), collect("card", TUESDAY)]
    assert results == [(402, "open"), (402, "open"), (201, "paid")]


def test_the_next_day_gets_409_until_a_sweep_saves_the_charge_whose_response_was_lost(collect, shop):
    shop.stripe.faults["payment_intent"] = ["lost answer"]
    with pytest.raises(IdempotencyError):
        collect("card", MONDAY)
    assert collect("card", TUESDAY) == (409, "paying")
    recover_operations(after=timedelta(minutes=5))
    (intent,) = shop.stripe.all("payment_intent")
    assert Invoice.objects.values_list("status", "intent").get() == ("paid", intent["id"])


@pytest.mark.parametrize(("end", "result"), [("succeeded", 409), ("payment_failed", 201), ("canceled", 201)])
def test_a_saved_debit_gets_202_and_keeps_other_payments_out_until_the_job_settles_it(collect, shop, end, result):
    assert [collect("sepa", MONDAY), collect("card", TUESDAY)] == [(202, "paying"), (409, "paying")]
    shop.stripe.advance(*shop.stripe.all("payment_intent"), end)
    load("invoices").check_invoices()
    assert collect("card", TUESDAY + timedelta(days=1)) == (result, "paid")


def test_the_job_reports_an_invoice_that_stays_paying_also_while_stripe_is_down(collect, shop, caplog):
    collect("sepa", MONDAY)
    shop.stripe.faults["retrieve"] = [error(429)]
    load("invoices").check_invoices()
    assert "was not checked" in caplog.text
    assert "has been paying since 2020-01-06" in caplog.text
