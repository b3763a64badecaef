"""Canonical JSON: one text for each value, so that a retry may reorder the members of its body or change its spacing.

A number that a float would round keeps all its digits: it is written as ``{"exact number": "<digits>"}``. A body that
has this member itself raises ``ValueError``, and is compared by its bytes, so that it cannot pass for the number.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from typing import Any, NoReturn, TypeAlias

from . import fast_json
from .json_numbers import may_be_rounded

JsonValue: TypeAlias = (
    "bool | int | float | str | list[JsonValue] | tuple[JsonValue, ...] | dict[str, JsonValue] | None"
)

_SMALLEST_FOR_MSGSPEC = 1024
"""In bytes. A smaller text takes only microseconds either way."""

_ESCAPED_COLON = re.compile(rb"\\u003[aA]")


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


def canonicalize(raw: bytes) -> tuple[bytes, JsonValue]:
    """Return ``canonical_json(parse_exactly(raw))``, if possible without a call for each object and number.

    :returns: that text, and the value as ``json.loads`` returns it. The value is None if ``parse_exactly`` was needed.
    :raises ValueError: as those two do.
    """
    has_escapes = b"\\" in raw  # Most texts have none, and one byte is quick to find.
    if has_escapes and _ESCAPED_COLON.search(raw):  # It would spoil the count in _has_valid_names().
        return canonical_json(parse_exactly(raw)), None
    text, value = None, None
    if len(raw) >= _SMALLEST_FOR_MSGSPEC and (rewritten := fast_json.rewrite(raw)):
        text, value = rewritten
    elif not may_be_rounded(raw):
        with suppress(RecursionError, FloatingPointError):
            value = _STRICT_DECODER.decode(raw.decode())
            text = _ENCODER.encode(value).encode()
    if text is not None and _has_valid_names(raw, text):
        return text, value
    return canonical_json(parse_exactly(raw)), None


def _has_valid_names(raw: bytes, rewritten: bytes) -> bool:
    """Return ``True`` only if no object repeats a name, and none has a member named "exact number"."""
    if _EXACT.encode() in rewritten:
        return False
    # A parser keeps only one member of {"a": 1, "a": 2}, so the rewritten text then has fewer colons.
    return rewritten.count(b":") == raw.count(b":")


class ExactNumber(dict[str, str]):
    """A number that a float would round, in the form ``{"exact number": "<digits>"}``."""


_EXACT = "exact number"
_ALL_DIGITS = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN)


def _parse_number(lexeme: str) -> float | ExactNumber:
    value = float(lexeme)
    if len(lexeme) <= 16 and 1e-290 < abs(value) < 1e290:
        return value  # A float keeps 15 digits.
    written = repr(value)
    if written == lexeme:  # Most programs write floats like this.
        return value
    exact = Decimal(lexeme)
    if Decimal(written) == exact:
        return value
    digits = str(exact.normalize(_ALL_DIGITS))
    return ExactNumber({_EXACT: digits})


def _parse_object(members: list[tuple[str, Any]]) -> dict[str, Any]:
    value = dict(members)
    if len(value) != len(members) or _EXACT in value:
        raise ValueError("an object has two members of one name, or the name that stands for exact numbers")
    return value


def _refuse_constant(name: str) -> NoReturn:
    """Leave NaN and Infinity to :func:`parse_exactly`, because some parsers read them and others refuse them."""
    raise FloatingPointError(name)


_STRICT_DECODER = json.JSONDecoder(parse_constant=_refuse_constant)
_DECODER = json.JSONDecoder(parse_float=_parse_number, object_pairs_hook=_parse_object)
_ENCODER = json.JSONEncoder(check_circular=False, sort_keys=True, separators=(",", ":"))
