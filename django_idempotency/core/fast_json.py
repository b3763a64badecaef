"""Rewrite JSON with msgspec, if that is installed.

Fingerprints are stored, and workers with and without msgspec share them. So msgspec gets only the texts for which it
writes the same bytes as Python's ``json``.
"""

from __future__ import annotations

import codecs
import gc
import json
import logging
import re
from collections.abc import Iterator
from functools import cache
from typing import Any

from .json_numbers import has_only_plain_numbers

logger = logging.getLogger("django_idempotency")

_MAX_DEPTH = 100
"""The two libraries run out of stack at different depths, both far beyond this one."""

_CHUNK = 8192

_SAMPLE = 4096
"""How many bytes of a text are inspected to choose the faster method. The choice never changes the result."""

_PROBE = r"""{
    "numbers": [0, -0, 0.0, -0.0, 1.50, 100.0, 0.0001, 0.1, 19.99, 99999999999999.9, -9999999999999999],
    "long": [9007199254740993, 18446744073709551616, 19933688932870350000, -9223372036854775809, 0.30000000000000004],
    "texts": ["\u0000\u001F\b\t\n\f\r\"\\\/<>&'", "\u007f\u0080é\u2028\uFEFF\uD83D\uDE00"],
    "names": {"\ud83d\ude00": 1, "\uffff": 2, "é": 3, "a\u0000": 4, "a": 5, "B": 6, "9": 7, "10": 8, "\n": 9, "": 0},
    "others": [true, false, null, [], {}, [{"b": 1, "a": 2}]]
}""".encode()
"""A test document with the values that another version of msgspec might write differently from ``json``."""


def rewrite(raw: bytes) -> tuple[bytes, Any] | None:
    """Return the text as ``json`` writes it, sorted and without white space, and the value as ``json`` reads it.

    None if ``json`` has to do that itself.
    """
    if not is_available():
        return None
    if _has_much_to_escape(raw):
        return None  # json is faster at that.
    return _rewrite_with_msgspec(raw)


@cache
def is_available() -> bool:
    """Return whether msgspec is installed, in a version that reads and writes the probe as ``json`` does."""
    try:
        import msgspec
    except ImportError:
        return False
    value = json.loads(_PROBE)
    text = json.dumps(value, sort_keys=True, separators=(",", ":"))
    expected = (text.encode(), value)
    if repr(_rewrite_with_msgspec(_PROBE)) == repr(expected):  # Without repr(), the order of members would not count.
        return True
    logger.warning(
        "msgspec %s does not write JSON as fingerprints need it, so it is not used. Fingerprints stay the same, but "
        "large bodies take longer. To speed them up, install another version of msgspec.",
        msgspec.__version__,
    )
    return False


def _has_much_to_escape(raw: bytes) -> bool:
    """Return whether more than a quarter of the first bytes stand for characters beyond ASCII."""
    sample = raw[:_SAMPLE]
    in_utf8 = len(sample) - len(sample.decode("ascii", "ignore"))
    in_escapes = sample.count(rb"\u") * len(rb"\u0000")
    return in_utf8 + in_escapes > len(sample) / 4


def _rewrite_with_msgspec(raw: bytes) -> tuple[bytes, Any] | None:
    import msgspec

    # With many floats, one search of the text is faster than a call for each.
    has_many_floats = raw[:_SAMPLE].count(b".") > _SAMPLE / 64
    float_hook = None if has_many_floats and has_only_plain_numbers(raw) else _read_float
    try:
        value = msgspec.json.Decoder(float_hook=float_hook).decode(raw)
        text = msgspec.json.encode(value, order="sorted")
    except Exception:  # noqa: BLE001 - json decides what is valid. It also reads NaN, and half a surrogate pair.
        return None
    if _is_too_deep(value):
        return None
    return _escape_like_json(text), value


def _read_float(lexeme: str) -> float:
    """:raises ValueError: a float may round this number, or the libraries would spell its exponent differently."""
    value = float(lexeme)
    is_exact = len(lexeme) <= 16 or repr(value) == lexeme
    has_no_exponent = 1e-4 <= abs(value) < 1e16
    if is_exact and has_no_exponent:
        return value
    if not lexeme.strip("-0."):  # It is zero.
        return value
    raise ValueError("json has to read this number")


def _is_too_deep(value: object) -> bool:
    level = [value]
    for _ in range(_MAX_DEPTH):
        level = gc.get_referents(*level)  # all items of these lists and dictionaries, without a loop in Python
        if not level:
            return False
    return True


def _escape_like_json(text: bytes) -> bytes:
    """Escape the characters above ``~``, which msgspec writes as they are."""
    text = text.replace(b"\x7f", rb"\u007f")
    if text.isascii():
        return text
    # Hide the escaped backslashes, so that none is taken for the start of an escape. JSON has no NUL bytes.
    text = re.sub(rb"\\\\", b"\0", text)
    # Python's own escapes are fast. They look like \xfc, \u738b and \U0001f382, of which JSON has only the second.
    text = b"".join(chunk.encode("ascii", "backslashreplace") for chunk in _decode_in_chunks(text))
    text = rb"\u00".join(re.split(rb"\\x", text))
    text = re.sub(rb"\\U(.{8})", _write_surrogate_pair, text)
    return text.replace(b"\0", rb"\\")


def _decode_in_chunks(text: bytes) -> Iterator[str]:
    """As one string, a single emoji would make each character take four bytes."""
    chunks = (text[start : start + _CHUNK] for start in range(0, len(text), _CHUNK))
    return codecs.iterdecode(chunks, "utf-8")


def _write_surrogate_pair(escape: re.Match[bytes]) -> bytes:
    high, low = divmod(int(escape[1], 16) - 0x10000, 0x400)
    return rb"\u%04x\u%04x" % (0xD800 + high, 0xDC00 + low)
