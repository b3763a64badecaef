"""Whatever a customer does on a form, each order and each mail that she intends happens once.

``VISITS=2000`` plays more visits, and ``VISITS=17:18`` only the seed 17.
"""

import os

import pytest

from .pages import TEMPLATES
from .visits import play_visit

QUICK = range(4)
MANY = range(*map(int, os.environ.get("VISITS", "4:120").split(":")))


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seeds", [QUICK, pytest.param(MANY, marks=pytest.mark.wide)], ids=["few", "many"])
def test_each_intended_order_and_mail_happens_once(committed, site, templates, case, in_atomic_requests, seeds):
    templates |= TEMPLATES
    for seed in seeds:
        with case(f"seed {seed}"):
            play_visit(seed, site, in_atomic_requests)
