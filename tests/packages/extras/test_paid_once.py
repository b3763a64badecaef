"""Money moves at most once for one purpose, what did not move can be tried again, and nothing stays open.

A generated visitor plays against each recipe, while the shop's staff and its other code change the rows.
VISITS=200 plays more of them.
"""

import os
from contextlib import contextmanager

import pytest
from django.db import connection

from tests.support.databases.commits import delete_everything

from .paying import MODULES
from .paying.processors import FAILING_WITH_STAFF

pytestmark = [pytest.mark.full, pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")]

SEEDS = range(int(os.environ.get("VISITS", "15")))
RECIPES = [recipe for module in MODULES for recipe in module.RECIPES]
FAILING = [case for module in MODULES for case in module.FAILING]


@contextmanager
def receive(shop, seed):
    print(f"--- seed {seed}")
    delete_everything()  # The periodic jobs would ask for the payments of earlier visits, which the bank has forgotten.
    visit = shop.receive(seed)
    with visit.back_office.errors:
        yield visit


def play_with_staff(shop):
    for seed in SEEDS:
        with receive(shop, seed) as visit:
            visit.play()
            visit.check_the_end()


@pytest.mark.usefixtures("no_view_warnings")
@pytest.mark.parametrize("recipe", RECIPES)
def test_money_moves_once_whatever_a_visitor_presses(project, recipe):
    shop = recipe(project)
    for file, words in filter(None, [shop.warning_of_stale_saves, shop.warning_of_marks]):
        assert words in " ".join(project.read(file).replace("\n>", "\n").split())
    play_with_staff(shop)


@pytest.mark.parametrize(("recipe", "release", "failure"), FAILING)
def test_the_same_visitors_find_the_known_fault_of_a_recipe(project, recipe, release, failure):
    project.release = release
    shop = recipe(project)

    def play_all():
        for seed in SEEDS:
            with receive(shop, seed) as visit:
                visit.play(with_back_office=False)  # Staff could find another fault first.
                if release == "0.6.0":  # The other checks of the end need an order, which its recipes lack.
                    visit.confirm_everywhere()
                else:
                    visit.check_the_end()

    with pytest.raises(failure):
        play_all()


@pytest.mark.parametrize(("recipe", "release", "failure"), FAILING_WITH_STAFF)
def test_staff_and_stale_saves_find_the_known_fault_of_a_recipe(project, recipe, release, failure):
    project.release = release
    shop = recipe(project)
    with pytest.raises(failure):
        play_with_staff(shop)
