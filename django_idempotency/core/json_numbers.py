"""Tell what kinds of number a JSON text may have, without parsing it, so that most bodies can take a faster parser.

The patterns search the *shape* of the text, in which all numbers of one form look alike: ``[-1.5, 2E+10]`` has the
shape ``:000,0e00,,``. Digits in a string can be mistaken for a number, which only costs time.
"""

from __future__ import annotations

import re

_SHAPES = bytes.maketrans(b"123456789.E]}[", b"0000000000e,,:")

_LONG = b"0" * 17

# Each pattern includes the end of the number, which the digits in a hash, a time or a UUID lack.
_LONG_WITH_EXPONENT = re.compile(rb"e(?:000+|(?<=0{16}e)0+),")
_WITH_EXPONENT = re.compile(
    rb"e0"  # A search is faster if it begins with the rarer byte.
    rb"(?<=0e0)"
    rb"(?<!u00e0)"  # not an escape such as \u00e9
    rb"0*,"
)
_FOUR_ZEROS_AFTER_POINT = re.compile(rb"\.0000\d*(?:[\s,\]}]|$)")


def may_be_rounded(raw: bytes) -> bool:
    """Return ``False`` only if no number has more than 15 digits around its point, or more than two in its exponent."""
    shape = _reduce_to_shape(raw)
    if _has_long_number(shape):
        return True
    return _LONG_WITH_EXPONENT.search(shape) is not None


def has_only_plain_numbers(raw: bytes) -> bool:
    """Return ``True`` only if no number is rounded, and Python writes each without an exponent."""
    if _FOUR_ZEROS_AFTER_POINT.search(raw):
        return False  # Python writes 0.00001 as 1e-05.
    shape = _reduce_to_shape(raw)
    if _has_long_number(shape):
        return False
    return _WITH_EXPONENT.search(shape) is None


def _has_long_number(shape: bytes) -> bool:
    """Digits in a sentence, such as a tracking number, lack the separator before or after them."""
    if _LONG + b"," not in shape:
        return False
    return shape.startswith(_LONG) or b":" + _LONG in shape or b"," + _LONG in shape


def _reduce_to_shape(raw: bytes) -> bytes:
    """Drop signs and white space, make a zero of each digit and point, and a separator of each bracket."""
    return raw.translate(_SHAPES, b"+- \t\r\n") + b","
