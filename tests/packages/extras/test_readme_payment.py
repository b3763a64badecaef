"""The payment in the README, as it is printed there, against the stand-in for Stripe."""

import sys
from datetime import timedelta
from functools import partial

import pytest
import stripe

from django_idempotency.stripe import Stripe
from django_idempotency.testing import recover_operations, run_operation
from example_project.marketplace import models
from example_project.marketplace.models import Order
from tests.support.recipes import run_recipe

from .stripe_fixtures import shared_stand_in, stand_in

__all__ = ["shared_stand_in", "stand_in"]

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed", "no_operations")]


@pytest.fixture
def pay(stand_in, settings, monkeypatch, django_user_model):
    settings.STRIPE_API_KEY = "sk_test_none"
    local = partial(Stripe, base_addresses={"api": stand_in.url}, max_network_retries=0)
    monkeypatch.setattr("django_idempotency.stripe.Stripe", local)
    monkeypatch.setitem(sys.modules, "shop.models", models)
    recipe = run_recipe("../../README.md", "@operation", __package__="shop")
    order = Order.objects.create(owner=django_user_model.objects.create(username="ann"), amount=1000)
    return partial(run_operation, recipe.pay, order_id=order.pk, user_id=order.owner_id)


@pytest.mark.parametrize("token", ["declined", "3ds"])
def test_a_declined_card_gets_402_and_another_one_pays_the_order(pay, token):
    assert (pay(token=token).status, Order.objects.get().status) == (402, "open")
    assert (pay(token="card").status, Order.objects.get().status) == (201, "paid")


def test_a_new_key_gets_409_until_a_sweep_saves_the_charge_whose_response_was_lost(pay, stand_in):
    stand_in.faults["payment_intent"] = ["lost answer"]
    with pytest.raises(stripe.APIConnectionError):
        pay(token="card")
    assert pay(token="card").status == 409
    (answer,) = recover_operations(after=timedelta(minutes=5))
    assert answer.data == {"status": "paid"}
    assert [intent["id"] for intent in stand_in.all("payment_intent")] == [Order.objects.get().charge]


def test_a_bank_debit_is_not_booked_as_paid_and_keeps_other_payments_out(pay):
    assert [pay(token="sepa").data, pay(token="card").status] == [{"status": "paying"}, 409]
