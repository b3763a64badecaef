"""What encoding and copying a value costs, counted in calls."""

from decimal import Decimal

import pytest

from django_idempotency.core.values.codec import as_stored, decode, encode
from django_idempotency.core.values.copies import copy_deeply
from tests.support.timing.calls import count_calls

LEAVES = ["text", 7, 1.5, True, None]


def make_value(size):
    return {"list": LEAVES * size, "names": {f"name {number}": "text" for number in range(size)}, "fee": Decimal(1)}


@pytest.mark.parametrize("work", [lambda value: as_stored(value, "it"), copy_deeply], ids=["stored", "copied"])
def test_plain_leaves_cost_no_calls(work):
    small, large = make_value(1), make_value(100)
    assert count_calls(lambda: work(large)).total() == count_calls(lambda: work(small)).total()


def test_a_value_of_built_in_types_is_not_encoded_again_to_check_that_it_comes_back():
    assert count_calls(lambda: as_stored([Decimal(1)], "it"))["_convert"] == 1


def test_decoding_leaves_the_document_as_it_is():
    encoded = encode({"lines": [{"fee": Decimal(1)}]}, "it")
    assert decode(encoded) == {"lines": [{"fee": Decimal(1)}]}
    assert encoded.document == {"lines": [{"fee": "1"}]}


def test_a_copy_shares_nothing_with_its_value_and_keeps_what_its_parts_share():
    shared = [{"tags": {"a"}}]
    value = {"first": shared, "second": (shared,)}
    value["itself"] = value
    copy = copy_deeply(value)
    shared[0]["tags"].add("b")
    assert copy["first"] == [{"tags": {"a"}}]
    assert copy["second"][0] is copy["first"]
    assert copy["itself"] is copy
