"""JSON by its value: one text for one value, whatever its spelling, and none for what says more than its value."""

from __future__ import annotations

import json
import random
from collections import Counter
from unittest.mock import ANY, call, patch

import pytest
from hypothesis import given, strategies as st

from django_idempotency.core.canonical import canonical_json, canonicalize, parse_exactly
from tests.support.sending.json_texts import text_or_none, write_json


def canonical(text: str | bytes) -> bytes:
    return canonicalize(text if isinstance(text, bytes) else text.encode())[0]


def test_spellings_of_one_value_are_one_text(subtests):
    cases = [
        ["0", "-0"],
        ["1.0", "1.00", "1e0", "1E0", "1e+0", "10e-1", "0.1e1"],
        ["0.0", "0e0", "0.000", "0e99"],
        ["-0.0", "-0e0"],
        ["100.0", "1e2"],
        ["0.100000000000000000001", "0.1000000000000000000010", "100000000000000000001e-21"],
        ["1e400", "10e399"],
        ["0.30000000000000004", "3.0000000000000004e-1"],
        ['"\\u0061\\/\\u00e9"', '"a/é"'],
        ['{"a":[1,{}],"b":null}', ' {"b": null,\n"a": [1, {}]}'],
    ]
    for spellings in cases:
        with subtests.test(spellings=spellings):
            assert len({canonical(spelling) for spelling in spellings}) == 1


def test_values_that_a_view_can_tell_apart_stay_apart(subtests):
    cases = [
        ("9007199254740992", "9007199254740993"),
        ("0.1", "0.100000000000000000001"),
        ("0." + "1" * 5000, "0." + "1" * 4999 + "2"),
        ("1e400", "1e401"),
        ("1e-400", "0.0"),
        ("1", "1.0"),
        ("0.0", "-0.0"),
        ("1", '"1"'),
        ("1", "true"),
        ("0", "false"),
        ("1.0", '"1.0"'),
        ("[]", "{}"),
        ('["a",1]', '{"a":1}'),
        ('{"a":null}', "{}"),
        ("[1,2]", "[2,1]"),
        ('"\\ud800"', '"\\ud801"'),
        ('"\\ud800"', '"\\\\ud800"'),
    ]
    for one, other in cases:
        with subtests.test(one=one, other=other):
            assert canonical(one) != canonical(other)


@pytest.mark.parametrize(
    "text",
    [
        "",
        '{"a":1,}',
        "01",
        '{"a":1,"\\u0061":2}',
        b'"\xff"',
        "\ufeff{}",
        '{"exact number":"1.5"}',
        "1e" + "9" * 700,
        "9" * 5000,
        "[" * 100_000 + "]" * 100_000,
    ],
    ids=lambda text: f"{text[:10]!a}({len(text)})",
)
def test_what_says_more_than_its_value_has_no_text(text):
    with pytest.raises(ValueError, match=r"."):
        canonical(text)


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=8),
    lambda values: st.lists(values, max_size=4) | st.dictionaries(st.text(max_size=4), values, max_size=4),
    max_leaves=20,
)


@given(VALUES, VALUES)
def test_two_values_share_a_text_only_if_they_are_one(one, other):
    # Python holds True equal to 1, and 1 to 1.0; repr does not.
    texts = [canonical(json.dumps(value)) for value in (one, other)]
    assert (texts[0] == texts[1]) == (repr(ordered(one)) == repr(ordered(other)))


@pytest.mark.parametrize("count", [5_000, pytest.param(200_000, marks=pytest.mark.thorough)])
def test_a_text_is_the_same_as_if_each_object_and_number_were_checked(count):
    chance, met = random.Random(8259), Counter()
    for _ in range(count):
        raw = write_json(chance).encode()
        expected = text_or_none(lambda raw: canonical_json(parse_exactly(raw)), raw)
        assert text_or_none(canonical, raw) == expected, raw
        met["refused" if expected is None else "exact" if b'{"exact number"' in expected else "plain"] += 1
    assert min(met[kind] for kind in ("refused", "exact", "plain")) > count / 20


def test_prices_times_and_ids_need_no_check_of_each_object():
    raw = b'[{"at":"2026-01-01T10:00:00Z","id":"12345678-1234-4123-8123-1234567e1234","price":19.99}]'
    with patch("django_idempotency.core.canonical.parse_exactly", side_effect=AssertionError):
        assert canonical(raw) == raw


def ordered(value):
    if isinstance(value, dict):
        return {name: ordered(value[name]) for name in sorted(value)}
    return [ordered(element) for element in value] if isinstance(value, list) else value


@pytest.mark.parametrize(
    "text",
    ["1e" + "1" * 2**20, "1" * 2**20, "[" * 2**20, '"' + "\\" * 2**20],
    ids=["exponent", "digits", "nesting", "escapes"],
)
def test_a_megabyte_of_nonsense_is_refused_after_two_readings_at_most(text):
    reading = patch.object(json.JSONDecoder, "decode", autospec=True, side_effect=json.JSONDecoder.decode)
    with reading as decode, pytest.raises(ValueError, match=r"."):
        canonical(text)
    # Other texts are read too: the first large one of a process has msgspec checked against a probe.
    readings = decode.call_args_list.count(call(ANY, text))
    assert readings in (1, 2)
