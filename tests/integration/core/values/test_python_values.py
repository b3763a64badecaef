"""The frozendict and the sentinel of Python 3.15 as arguments of a function under ``@once``."""

from uuid import uuid7

import pytest

from django_idempotency.functions import once

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]

MISSING = sentinel("MISSING")


@once(key="{order}")
def ship(order, options=MISSING):
    return {"parcel": uuid7(), "has_options": options is not MISSING}


def test_passing_the_default_sentinel_on_is_the_same_call_as_leaving_it_out():
    first = ship(1, MISSING)
    assert (first["has_options"], ship(1)) == (False, first)


def test_a_frozendict_is_the_same_argument_as_a_dictionary_with_its_members():
    assert ship(1, frozendict(fast=True, size=2)) == ship(1, {"size": 2, "fast": True})
