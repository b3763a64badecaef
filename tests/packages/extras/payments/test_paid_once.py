"""Money moves at most once for one purpose, what did not move can be tried again, and nothing stays open.

A generated visitor plays against each recipe, while the shop's staff and its other code change the rows.
VISITS=200 plays more of them.
"""

import os

import pytest
from django.db import connection

from tests.support.databases.commits import delete_everything

from .paying import MODULES
from .paying.released import open_released_shop
from .paying.visit import MovedTwice

pytestmark = [pytest.mark.full, pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")]

SEEDS = range(int(os.environ.get("VISITS", "15")))
RECIPES = [recipe for module in MODULES for recipe in module.RECIPES]
FAILING = [case for module in MODULES for case in module.FAILING]


def play(shop, seed):
    print(f"--- seed {seed}")
    delete_everything()  # The periodic jobs would ask for the payments of earlier visits, which the bank has forgotten.
    visit = shop.receive(seed)
    visit.play()
    visit.check_the_end()
    visit.back_office.save_old_copies_of_every_model()


def assert_that_a_visit_raises(failure, shop):
    other_failures = []
    for seed in SEEDS:
        try:
            play(shop, seed)
        except failure:
            return
        except AssertionError as error:  # One fault can show in several ways.
            other_failures.append(error)
    pytest.fail(f"No visit has raised {failure}. Other failures: {other_failures}")


@pytest.mark.usefixtures("no_view_warnings")
@pytest.mark.parametrize("recipe", RECIPES)
def test_money_moves_once_whatever_a_visitor_presses(project, recipe):
    shop = recipe(project)
    for seed in SEEDS:
        play(shop, seed)


@pytest.mark.parametrize(("recipe", "failure"), FAILING)
def test_the_same_visitors_find_the_known_fault_of_a_recipe(project, recipe, failure):
    assert_that_a_visit_raises(failure, recipe(project))


def test_the_same_visitors_pay_twice_after_a_stale_save_in_0_9_0(project):
    with open_released_shop(project, takes_transfers=False) as shop:
        assert_that_a_visit_raises(MovedTwice, shop)


def test_the_same_visitors_pay_twice_if_staff_mark_an_order_during_a_debit_in_0_9_0(project):
    with open_released_shop(project, saves_stale_rows=False) as shop:
        assert_that_a_visit_raises(MovedTwice, shop)


def test_the_same_visitors_pay_once_without_staff_and_stale_saves_in_0_9_0(project):
    """So the two tests with them fail for the reasons that they name."""
    with open_released_shop(project, takes_transfers=False, saves_stale_rows=False) as shop:
        for seed in SEEDS:
            play(shop, seed)
