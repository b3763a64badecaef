from decimal import Decimal
from enum import Enum
from uuid import UUID, uuid4

import pytest
from ninja import Schema
from pydantic import BaseModel, ConfigDict, Field, HttpUrl, RootModel, computed_field

from django_idempotency import register_type
from django_idempotency.core.values.codec import as_stored
from django_idempotency.operations import NotStorable

pytestmark = pytest.mark.usefixtures("own_types")


class Verdict(Enum):
    DECLINED = "declined"


class Line(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    price: Decimal | str


class Offer(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid")

    page: HttpUrl = Field(alias="pageUrl")
    lines: dict[int, Line]
    counts: dict[Verdict, set[int]]
    shipping: Line = Line(price="free")

    @computed_field
    def size(self) -> int:
        return len(self.lines)


class Patch(Schema):
    lines: list[Line]
    note: str = ""


LINE = Line(price=Decimal("1.50"))


@pytest.mark.parametrize(
    "model",
    [
        Offer(pageUrl=HttpUrl("https://shop.example/"), lines={7: LINE}, counts={Verdict.DECLINED: {1}}),
        Patch(lines=[LINE]),
        RootModel[list[Line]]([LINE]),
    ],
)
def test_a_registered_model_comes_back_with_its_inner_models_and_unset_fields(echo, model):
    register_type(type(model), "shop.model")
    for result in (echo(model), echo(model)):
        assert (result, echo.runs) == (model, 1)
        assert result.model_dump(exclude_unset=True) == model.model_dump(exclude_unset=True)


def test_a_registered_model_whose_dump_lacks_a_field_is_refused():
    class Card(BaseModel):
        pin: str = Field("", exclude=True)

    register_type(Card, "shop.card")
    with pytest.raises(NotStorable, match="pass encode and decode"):
        as_stored(Card(pin="1234"), "it")


def test_sets_and_numbered_keys_of_a_model_are_stored_as_in_its_json():
    class Quote(BaseModel):
        tags: set[str]
        fees: dict[int, Decimal]

    stored = as_stored(Quote(tags={"b", "a"}, fees={1: Decimal("0.30")}), "the result")
    assert repr(stored) == repr({"fees": {"1": Decimal("0.30")}, "tags": ["a", "b"]})
