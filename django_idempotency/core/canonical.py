"""Canonical JSON: one text for each value. Numbers keep all their digits, which a float would round."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from typing import Any, TypeAlias

JsonValue: TypeAlias = (
    "bool | int | float | str | list[JsonValue] | tuple[JsonValue, ...] | dict[str, JsonValue] | None"
)


def parse_exactly(raw: bytes) -> JsonValue:
    """Return the value of a JSON text.

    :raises ValueError: the text is no JSON, or an object has two members of one name, of which a value keeps only one.
    """
    try:
        value: JsonValue = _DECODER.decode(raw.decode())
    except (ArithmeticError, RecursionError) as error:
        raise ValueError("a number or the nesting is beyond what Python reads") from error
    return value


def canonical_json(value: JsonValue) -> bytes:
    """Return the same text for equal values: members are sorted, and there is no white space.

    :raises ValueError: the value is nested too deep.
    """
    try:
        return _ENCODER.encode(value).encode()
    except RecursionError as error:
        raise ValueError("the nesting is beyond what Python writes") from error


def canonicalize(raw: bytes) -> bytes:
    """Return ``canonical_json(parse_exactly(raw))``, if possible without a call for each object and number.

    :raises ValueError: as those two do.
    """
    if not _may_be_rounded(raw) and not _ESCAPED_COLON.search(raw):
        with suppress(RecursionError):
            text = _ENCODER.encode(json.loads(raw.decode())).encode()
            # Each colon is written again, unless its member was dropped for another one of the same name.
            if text.count(b":") == raw.count(b":") and _EXACT.encode() not in text:
                return text
    return canonical_json(parse_exactly(raw))


def _may_be_rounded(raw: bytes) -> bool:
    """Return ``False`` only if no number has more than 15 digits around its point, or more than two in its exponent."""
    shape = raw.translate(_SHAPES, b"+-") + b","
    return b"0" * 17 + b"," in shape or _LONG_WITH_EXPONENT.search(shape) is not None


_SHAPES = bytes.maketrans(b"123456789.E]} \t\r\n", b"0000000000e,,,,,,")
"""Makes a zero of each digit and point, and a comma of all that can follow a number."""

_LONG_WITH_EXPONENT = re.compile(rb"e(?:000+|(?<=0{16}e)0+),")  # With its end, which that in a hash or UUID lacks.
_ESCAPED_COLON = re.compile(rb"\\u003[aA]")


class ExactNumber(dict[str, str]):
    """A number that a float would round, as an object that :func:`parse_exactly` returns for no other text."""


_EXACT = "exact number"
_ALL_DIGITS = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN)


def _number(lexeme: str) -> float | ExactNumber:
    value = float(lexeme)
    if len(lexeme) <= 16 and 1e-290 < abs(value) < 1e290:
        return value  # A float keeps 15 digits.
    if (written := repr(value)) == lexeme:  # Most programs write floats like this.
        return value
    exact = Decimal(lexeme)
    return value if Decimal(written) == exact else ExactNumber({_EXACT: str(exact.normalize(_ALL_DIGITS))})


def _object(members: list[tuple[str, Any]]) -> dict[str, Any]:
    value = dict(members)
    if len(value) != len(members) or _EXACT in value:
        raise ValueError("an object has two members of one name, or the name that stands for exact numbers")
    return value


_DECODER = json.JSONDecoder(parse_float=_number, object_pairs_hook=_object)
_ENCODER = json.JSONEncoder(check_circular=False, sort_keys=True, separators=(",", ":"))
