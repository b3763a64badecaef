"""An order has at most one charge that stands, under any keys, and an order that was not paid can still be paid.

A generated customer plays against each recipe. VISITS=200 plays more of them.
"""

import os
import time

import pytest
from django.db import connection

from django_idempotency.claims import claiming
from tests.support.bank import Bank
from tests.support.commits import delete_everything
from tests.support.releases import RELEASES

from .bookshop_fixtures import shop
from .paying import shops
from .paying.customer import PaidTwice, Visit

__all__ = ["shop"]

pytestmark = [pytest.mark.full, pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")]

SEEDS = range(int(os.environ.get("VISITS", "15")))
RECIPES_OF_0_6_0 = [shops.readme, shops.any_processor, shops.form, shops.stripe, shops.stripe_checkout]
RECIPES = [*RECIPES_OF_0_6_0, shops.any_processor_with_void, shops.tutorial, shops.example_project]


@pytest.fixture
def project(shop, settings, monkeypatch):
    # A second click on a form waits for five seconds, also for a worker that is dead.
    monkeypatch.setattr(claiming, "_POLL_INTERVAL", 1)
    monkeypatch.setattr(claiming, "sleep", lambda seconds: time.sleep(0.03))
    with Bank() as processor:
        project = shops.Project(settings, monkeypatch, processor, shop.stripe)
        with project.client:
            yield project


@pytest.mark.parametrize("recipe", RECIPES)
def test_an_order_is_paid_once_whatever_its_customer_presses(project, recipe):
    shop = recipe(project)
    for seed in SEEDS:
        print(f"--- seed {seed}")
        visit = Visit(shop, seed)
        visit.play()
        visit.check_the_end()


@pytest.mark.parametrize("recipe", RECIPES_OF_0_6_0)
def test_the_same_customers_pay_twice_with_the_recipes_of_0_6_0(project, recipe):
    project.release = RELEASES["0.6.0"]
    shop = recipe(project)

    def play():
        for seed in SEEDS:
            visit = Visit(shop, seed)
            visit.play()
            visit.confirm_in_every_tab()  # The other checks of the end need an order, which these recipes lack.
            delete_everything()

    with pytest.raises(PaidTwice):
        play()
