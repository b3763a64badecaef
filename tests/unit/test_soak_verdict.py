"""The soak notices each way in which the promise can break."""

import pytest

from tests.programs.soak.verdict import judge

PAID = ("a", 201, '{"booking": "b1", "charge": "c1"}')
BOOKING, RECEIPT = ("a", "booking", "b1"), ("a", "receipt", "r1")
KEPT = {
    "responses": [("a", 0, ""), ("a", 503, ""), ("a", 409, ""), PAID, PAID],
    "charges": [("a", "c1")],
    "effects": [BOOKING, RECEIPT],
    "given_up": [],
}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, []),
        ({"charges": [("a", "c1"), ("a", "c2")]}, ["doubled"]),
        ({"effects": [BOOKING, RECEIPT, ("a", "receipt", "r2")]}, ["doubled"]),
        ({"charges": []}, ["lost"]),
        ({"effects": [BOOKING]}, ["lost"]),
        ({"effects": [("a", "booking", "b2"), RECEIPT]}, ["lost"]),
        ({"responses": [PAID, ("a", 422, "")]}, ["lost", "changed"]),
        ({"given_up": ["a"]}, ["stuck"]),
    ],
)
def test_the_soak_names_what_went_wrong_with_an_intent(change, expected):
    assert [name for name, intents in judge(**KEPT | change).items() if intents] == expected
