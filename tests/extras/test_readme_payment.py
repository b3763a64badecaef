"""The payment in the README, as it is printed there, against the stand-in for Stripe."""

from datetime import timedelta
from functools import partial

import pytest
import stripe
from django.contrib.auth.models import Group

from django_idempotency.stripe import Stripe
from django_idempotency.testing import recover_operations, run_operation
from tests.support.recipes import run_recipe

from .stripe_fixtures import shared_stand_in, stand_in

__all__ = ["shared_stand_in", "stand_in"]

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed", "no_operations")]


def save_payment(order_id, intent, status):
    Group.objects.create(name=intent)
    return {"order": order_id, "status": status}


@pytest.fixture
def pay(stand_in, settings, monkeypatch):
    settings.STRIPE_API_KEY = "sk_test_none"
    local = partial(Stripe, base_addresses={"api": stand_in.url}, max_network_retries=0)
    monkeypatch.setattr("django_idempotency.stripe.Stripe", local)
    recipe = run_recipe("../../README.md", "@operation", save_payment=save_payment)
    return partial(run_operation, recipe.pay, order_id=7, amount=1000)


def test_a_declined_card_gets_402_and_saves_no_payment(pay):
    assert (pay(token="declined").status, Group.objects.count()) == (402, 0)


def test_a_sweep_saves_the_one_charge_whose_response_was_lost(pay, stand_in):
    stand_in.faults["payment_intent"] = ["lost answer"]
    with pytest.raises(stripe.APIConnectionError):
        pay(token="card")
    (answer,) = recover_operations(after=timedelta(minutes=5))
    assert answer.data == {"order": 7, "status": "succeeded"}
    assert [intent["id"] for intent in stand_in.all("payment_intent")] == [Group.objects.get().name]
