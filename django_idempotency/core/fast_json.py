"""Rewrite JSON with msgspec, if that is installed.

Fingerprints are stored, and workers with and without msgspec share them. So msgspec gets only the texts for which it
writes the same bytes as Python's ``json``.
"""

from __future__ import annotations

import json
import logging
from functools import cache

from .json_numbers import has_only_plain_numbers
from .nesting import is_too_deep

logger = logging.getLogger("django_idempotency")

_MAX_DEPTH = 100
"""The two libraries run out of stack at different depths, both far beyond this one."""

_PROBE = r"""{
    "numbers": [0, -0, 0.0, -0.0, 1.50, 100.0, 0.0001, 0.1, 19.99, 99999999999999.9, -9999999999999999],
    "texts": ["\u0000\u001F\b\t\n\f\r\"\\\/<>&'", "\u007f\u0080é\u2028\uFEFF\uD83D\uDE00"],
    "names": {"\ud83d\ude00": 1, "\uffff": 2, "é": 3, "a\u0000": 4, "a": 5, "B": 6, "9": 7, "10": 8, "\n": 9, "": 0},
    "others": [true, false, null, [], {}, [{"b": 1, "a": 2}]]
}""".encode()
"""Has the choices that another version of msgspec could make differently."""


def rewrite(raw: bytes) -> bytes | None:
    """Return the text as ``json`` writes it, sorted and without white space. None if ``json`` has to do that itself."""
    if not is_available():
        return None
    if _has_much_to_escape(raw):
        return None  # json is faster at that.
    if not has_only_plain_numbers(raw):
        return None
    if is_too_deep([raw], limit=_MAX_DEPTH):
        return None
    return _rewrite_with_msgspec(raw)


@cache
def is_available() -> bool:
    """Return whether msgspec is installed, in a version that writes the probe as ``json`` does."""
    try:
        import msgspec
    except ImportError:
        return False
    expected = json.dumps(json.loads(_PROBE), sort_keys=True, separators=(",", ":"))
    if _rewrite_with_msgspec(_PROBE) == expected.encode():
        return True
    logger.warning(
        "msgspec %s does not write JSON as fingerprints need it, so it is not used. Fingerprints stay the same, but "
        "large bodies take longer. To speed them up, install another version of msgspec.",
        msgspec.__version__,
    )
    return False


def _has_much_to_escape(raw: bytes) -> bool:
    """Return whether more than a quarter of the bytes stand for characters beyond ASCII."""
    if raw.isascii() and b"\\" not in raw:  # Both are much faster than counting.
        return False
    in_utf8 = len(raw) - len(raw.decode("ascii", "ignore"))
    in_escapes = raw.count(rb"\u") * len(rb"\u0000")
    return in_utf8 + in_escapes > len(raw) / 4


def _rewrite_with_msgspec(raw: bytes) -> bytes | None:
    import msgspec

    try:
        value = msgspec.json.decode(raw)
        text = msgspec.json.encode(value, order="sorted")
    except Exception:  # noqa: BLE001 - json decides what is valid. It also reads NaN, and half a surrogate pair.
        return None
    return _escape_like_json(text)


def _escape_like_json(text: bytes) -> bytes:
    """Escape the characters above ``~``, which msgspec writes as they are."""
    if text.isascii():
        return text.replace(b"\x7f", rb"\u007f")
    # Writing the whole text as one string is much faster than a call for each word.
    as_string = json.dumps(text.decode()).encode()
    # That has also added outer quotes, and a backslash before each quote and backslash.
    escaped = as_string[1:-1]
    escaped = escaped.replace(rb"\"", b'"')
    if b"\\" in text:
        escaped = escaped.replace(rb"\\", b"\\")
    return escaped
