from decimal import Decimal

from pydantic import BaseModel

from django_idempotency.core.values import as_stored


def test_sets_and_numbered_keys_of_a_model_are_stored_as_in_its_json():
    class Quote(BaseModel):
        tags: set[str]
        fees: dict[int, Decimal]

    stored = as_stored(Quote(tags={"b", "a"}, fees={1: Decimal("0.30")}), "the result")
    assert repr(stored) == repr({"fees": {"1": Decimal("0.30")}, "tags": ["a", "b"]})
