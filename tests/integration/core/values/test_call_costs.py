"""How often a call of an ``@once`` function encodes and converts its arguments and its result."""

from dataclasses import dataclass
from decimal import Decimal
from unittest.mock import patch

import pytest

from django_idempotency import FingerprintRules, functions
from django_idempotency.core import spellings
from django_idempotency.core.errors import KeyReused
from django_idempotency.functions import once
from tests.support.timing.calls import count_calls

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@pytest.fixture(autouse=True)
def own_functions():
    with patch.dict(functions._functions):
        yield


@dataclass
class Counted:
    conversions: int = 0

    def to_dict(self):
        self.conversions += 1
        return {}


def ship(order, lines, *, a=0, b=1, c="", d=None, e=False, f=1.5, g=(), h="h", i=Decimal("1.50"), z=9):
    return order


def protect(function, key="{order}", **fields):
    return once(key=key, name="tests.costs", **fields)(function)


def test_a_reused_key_encodes_and_hashes_a_large_argument_a_few_times_for_ten_defaults():
    protected, counted, text = protect(ship), Counted(), "x" * 100_000
    protected(7, [])
    with patch.object(spellings, "sha256", wraps=spellings.sha256) as sha256, pytest.raises(KeyReused):
        protected(7, [counted, text])
    hashed = sum(len(call.args[0]) for call in sha256.call_args_list)
    assert counted.conversions <= 3
    assert 3 * len(text) < hashed < 10 * len(text)


@pytest.mark.parametrize("rules", [FingerprintRules(), FingerprintRules(exclude=["b"])], ids=["all", "exclude"])
def test_any_selection_of_ten_defaults_is_the_same_call(rules):
    protected = protect(ship, fingerprint=rules)
    protected(7, [], a=0, c="", e=False, g=[], i="1.50")
    assert protected(7, [], b=1, z=9) == 7
    with pytest.raises(KeyReused):
        protected(7, [], a=False)


def test_values_that_change_places_are_another_call():
    protected = protect(ship)
    protected(7, [], a=5, b=6)
    with pytest.raises(KeyReused):
        protected(7, [], a=6, b=5)
    protected(8, [], a=5)
    with pytest.raises(KeyReused):
        protected(8, [], b=5)


def test_a_template_converts_only_what_it_names():
    protected = protect(ship, key="{order[data][id]}")

    def count(number, lines):
        return count_calls(lambda: protected({"data": {"id": number, "lines": lines}}, lines))["_map_leaves"]

    assert count(1, [[1.5]] * 100) == count(2, []) > 0


def test_a_result_is_encoded_once():
    protected = protect(lambda order: [Decimal(1)])
    assert count_calls(lambda: protected(7))["_convert"] == 1


@pytest.mark.parametrize("value", ["é\0", "\ud83d", 2**70, 1e-7, 1e15, {"z": 1, "\udc00": Decimal(1)}], ids=ascii)
def test_a_rare_value_is_compared_and_comes_back(echo, value):
    assert ([repr(echo(value)) for _ in range(2)], echo.runs) == ([repr(value)] * 2, 1)
