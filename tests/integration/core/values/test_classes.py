"""Classes that are registered without functions, keys that are no texts, and the size of what is stored."""

import json
from collections import Counter
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum, Flag
from typing import Any, NamedTuple
from unittest.mock import patch

import pytest
from django.db.models import TextChoices
from hypothesis import given, strategies as st

from django_idempotency import register_type
from django_idempotency.core.errors import KeyReused, OutcomeUnknown
from django_idempotency.core.values import places
from django_idempotency.core.values.codec import Encoded, as_stored, decode, encode
from django_idempotency.core.values.registry import UnknownType
from django_idempotency.operations import NotStorable
from tests.support.sending.values import answer_twice

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("own_types")]


class Verdict(Enum):
    DECLINED = "declined"


class Right(Flag):
    READ = 1
    WRITE = 2


class Colour(TextChoices):
    RED = "red"


class Line(NamedTuple):
    price: Decimal


@dataclass(frozen=True, slots=True)
class Box:
    content: Any


@dataclass
class Fee:
    cents: int
    margin: int = field(init=False, default=3)

    def __post_init__(self):
        self.cents *= 100

    def to_dict(self):
        return {"cents": self.cents}


def register_all():
    for cls in (Verdict, Right, Colour, Line, Box, Fee):
        register_type(cls, f"shop.{cls.__name__}")


VALUES = [Verdict.DECLINED, Right.READ | Right.WRITE, {Colour.RED: Colour.RED}, Fee(2), Box((Line(Decimal("1.50")),))]


def test_registered_classes_come_back_in_the_first_run_and_in_a_replay(echo):
    register_all()
    values = [*VALUES, Box({1, 2}), {Verdict.DECLINED: 1}]
    assert ([repr(echo(values)) for _ in range(2)], echo.runs) == ([repr(values)] * 2, 1)


def test_a_counter_keeps_its_integer_keys(echo):
    assert ([echo(Counter({17: 2})) for _ in range(2)], echo.runs) == ([{17: 2}] * 2, 1)
    with pytest.raises(KeyReused):
        echo(Counter({18: 2}))


@pytest.mark.parametrize("value", [{1: 0, "1": 0}, {(1, 2): 0}, {Verdict.DECLINED: 0}, {object(): 0}, {10**5000: 0}])
def test_keys_that_would_not_come_back_are_refused(value):
    with pytest.raises(NotStorable, match="key"):
        as_stored(value, "it")


@pytest.mark.parametrize(
    "value", [Box(Verdict.DECLINED), Box([Line(Decimal(1))]), Box({Verdict.DECLINED: 1}), type("Crate", (Box,), {})(1)]
)
def test_an_unregistered_field_or_subclass_of_a_registered_class_is_refused(value):
    register_type(Box, "shop.box")
    with pytest.raises(NotStorable, match=r"register_type\(\) for it too"):
        as_stored(value, "it")


@pytest.mark.parametrize(("cls", "functions"), [(complex, {}), (Box, {"encode": str}), (Box, {"decode": str})])
def test_a_registration_that_lacks_a_function_is_refused(cls, functions):
    with pytest.raises(TypeError, match="both encode and decode"):
        register_type(cls, "shop.it", **functions)


def test_a_value_is_read_only_in_the_way_in_which_it_was_stored():
    register_type(Box, "shop.box")
    without_functions = encode(Box(1), "it")
    register_type(Box, "shop.box", encode=lambda box: box.content, decode=Box)
    with_functions = encode(Box(1), "it")
    assert decode(without_functions) == Box(1)
    register_type(Box, "shop.box")
    with pytest.raises(UnknownType, match="stored by functions"):
        decode(with_functions)


def test_an_earlier_call_is_recognised_after_its_classes_are_registered(echo):
    first = echo(VALUES)
    register_all()
    assert (echo(VALUES), echo.runs) == (first, 1)


def test_an_earlier_call_is_recognised_after_one_more_type_gets_functions(echo):
    register_type(Verdict, "shop.verdict", encode=lambda it: it.name, decode=Verdict.__getitem__)
    first = echo([Verdict.DECLINED, Box(1)])
    register_type(Box, "shop.box", encode=lambda box: box.content, decode=Box)
    assert (echo([Verdict.DECLINED, Box(1)]), echo.runs) == (first, 1)
    with pytest.raises(KeyReused):
        echo([Verdict.DECLINED, Box(2)])


@pytest.mark.django_db(transaction=True)
def test_a_registration_does_not_change_what_clients_get():
    register_all()
    expected = ["declined", 3, {"red": "red"}, {"cents": 200}, {"content": [["1.50"]]}, {"17": 2}]
    assert answer_twice([*VALUES, {17: 2}]) == [expected] * 2


@pytest.mark.parametrize("count", [1000, 15_000])
def test_many_typed_values_below_a_long_key_take_linear_space(workshop, count):
    def pay(op, *, data):
        op.phase("reserve", dict)
        raise OSError

    called, data = workshop.declare(pay), {"k" * 10 * count: ["\0"] * count}
    with pytest.raises(OutcomeUnknown):
        workshop.run(called, data=data)
    assert len(json.dumps(workshop.row().parameters)) < 3 * len(json.dumps(data))
    assert workshop.record(called).progress.parameters == {"data": data}


@given(
    st.recursive(
        st.sampled_from([1, "\0", Decimal(1), b"a"]),
        lambda inner: st.lists(inner) | st.dictionaries(st.sampled_from(["a", "\0", 0, 1, b"a"]), inner),
        max_leaves=12,
    )
)
def test_abbreviated_places_lead_to_the_same_values(value):
    with patch.object(places, "_ALLOWED_FOR_ALL", -(10**9)):
        encoded = encode(value, "it")
    assert decode(Encoded(**json.loads(json.dumps(vars(encoded))))) == value
