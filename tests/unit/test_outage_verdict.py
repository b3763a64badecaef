"""The outage notices each way in which recovery can fail."""

import pytest

from tests.programs.outage.verdict import judge

INTENT = "healthy-9"
BOOKING, RECEIPT = (INTENT, "booking", "b1"), (INTENT, "receipt", "r1")
RECOVERED = {
    "intents": [INTENT],
    "results": [(INTENT, 201, '{"booking": "b1", "charge": "c1"}')],
    "charges": [(INTENT, "c1")],
    "effects": [BOOKING, RECEIPT],
    "done_in_outage": {INTENT},
}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, []),
        ({"charges": [(INTENT, "c1"), (INTENT, "c2")]}, ["doubled"]),
        ({"effects": [BOOKING, RECEIPT, (INTENT, "booking", "b2")]}, ["doubled"]),
        ({"charges": []}, ["lost"]),
        ({"effects": [RECEIPT]}, ["lost"]),
        ({"effects": [BOOKING]}, ["lost"]),
        ({"results": []}, ["stuck"]),
        ({"results": [(INTENT, 402, "{}")]}, ["declined"]),
        ({"done_in_outage": set()}, ["held up"]),
    ],
)
def test_the_outage_names_what_went_wrong_with_a_payment(change, expected):
    verdict = judge(**RECOVERED | change)
    assert [name for name, intents in verdict.items() if intents] == expected
