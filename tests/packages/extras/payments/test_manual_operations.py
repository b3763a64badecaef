"""People copy the operations of the manual, so the generated visitors play each one that moves money."""

import re

import pytest

from tests.support.repository.walkthrough import REPOSITORY, blocks_of

from .paying import MODULES

pytestmark = pytest.mark.full

PLAYED = {entry for module in MODULES for entry in module.PLAYED}
MOVE_NO_MONEY = {
    ("README.md", "shop.report_damage"): "It opens a ticket at a helpdesk.",
    ("docs/how-to/resolvers.md", "shop.dispatch"): "It has a parcel packed and collected.",
    ("docs/how-to/write-an-operation.md", "shop.ship_order"): "It asks a warehouse to ship an order.",
}


def list_operations():
    """Return the page and the name of each operation. One without a literal name has the name ""."""
    found = set()
    for page in [REPOSITORY / "README.md", *(REPOSITORY / "docs").rglob("*.md")]:
        for block in blocks_of(page.read_text(encoding="utf-8")):
            for name in re.findall(r"""@operation\b(?:\(\s*["']([^"']+))?""", block.text):
                found.add((page.relative_to(REPOSITORY).as_posix(), name))
    return found


def test_each_operation_of_the_manual_is_played_or_moves_no_money():
    assert list_operations() - PLAYED - MOVE_NO_MONEY.keys() == set()


def test_each_listed_operation_is_still_in_the_manual():
    assert (PLAYED | MOVE_NO_MONEY.keys()) - list_operations() == set()
