"""Money moves at most once for one purpose, what did not move can be tried again, and nothing stays open.

A generated visitor plays against each recipe, while the shop's staff and its other code change the rows.
VISITS=200 plays more of them.
"""

import os

import pytest
from django.db import connection

from tests.support.databases.commits import delete_everything

from .paying import MODULES

pytestmark = [pytest.mark.full, pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")]

SEEDS = range(int(os.environ.get("VISITS", "15")))
RECIPES = [recipe for module in MODULES for recipe in module.RECIPES]
FAILING = [(case[0], case[-1]) for module in MODULES for case in module.FAILING if not isinstance(case[1], str)]


def play(shop, seed):
    print(f"--- seed {seed}")
    delete_everything()  # The periodic jobs would ask for the payments of earlier visits, which the bank has forgotten.
    visit = shop.receive(seed)
    with visit.back_office.errors:
        visit.play()
        visit.check_the_end()


@pytest.mark.usefixtures("no_view_warnings")
@pytest.mark.parametrize("recipe", RECIPES)
def test_money_moves_once_whatever_a_visitor_presses(project, recipe):
    shop = recipe(project)
    for seed in SEEDS:
        play(shop, seed)


@pytest.mark.parametrize(("recipe", "failure"), FAILING)
def test_the_same_visitors_find_the_known_fault_of_a_recipe(project, recipe, failure):
    shop = recipe(project)
    other_failures = []
    for seed in SEEDS:
        try:
            play(shop, seed)
        except failure:
            return
        except AssertionError as error:  # One fault can show in several ways.
            other_failures.append(error)
    pytest.fail(f"No visit has raised {failure}. Other failures: {other_failures}")
