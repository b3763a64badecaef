"""Workers with and without msgspec agree on every fingerprint."""

import json
import random
import sys
from collections import Counter
from types import SimpleNamespace
from unittest.mock import patch

import msgspec
import pytest

from django_idempotency.core import fast_json
from django_idempotency.core.canonical import _SMALLEST_FOR_MSGSPEC, canonical_json, canonicalize, parse_exactly
from django_idempotency.core.fingerprint import Content, FingerprintRules, JsonBody, fingerprint
from tests.support.sending.json_texts import text_or_none, write_json, write_number

NUMBERS = (
    *("0", "-0", "-0.0", "-0.000", "1.50", "100.0", "0.0001", "0.00009", "-0.000001", "0.00000", "1E2", "1e-7", "1e16"),
    *("9007199254740993", "18446744073709551616", "-9223372036854775809", "10000000000000000.0", "1e400"),
)
CHARACTERS = (
    *"abB19 :/[{~u\x7f\x80éяю漢字\u2028\ud7ff\ue000\ufeff\uffff\U00010000\U0001f600\U0010ffff",
    *(r"\"", r"\\", r"\/", r"\b", r"\f", r"\n", r"\r", r"\t", r"\u0000", r"\u001F", r"\u0022", r"\u005c", r"\u0061"),
    *(r"\u007F", r"\u00E9", r"\\u00e9", r"\\xfc", r"\\U0001f600", r"\uffff", r"\uD83D\ude00"),
)
DAMAGE = (
    *(bytes([byte]) for byte in b'\0\t\n\v\f\x1f\x7f\x80\xff"\\,:.-+0eE[]{}/'),
    *(b"", b"\xef\xbb\xbf", b"\xc0\xaf", b"\xed\xa0\x80", b"\xf4\x90\x80\x80", rb"\ud800", rb"\udc00", rb"\u003a"),
)
ORDER = r'{"total": 19.90, "at": "10:00:00.000000Z", "id": "8123-1234567e1234", "for": "Ren\u00e9 / Ян"}'.encode()


@pytest.fixture(autouse=True)
def _probe_again():
    fast_json.is_available.cache_clear()
    yield
    fast_json.is_available.cache_clear()


def enlarge(raw):
    return raw.rjust(_SMALLEST_FOR_MSGSPEC)


def fingerprint_of(raw):
    return fingerprint(Content("POST", "", JsonBody(raw)), FingerprintRules())


def assert_workers_agree(raw):
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(fast_json, "is_available", lambda: False)
        without = fingerprint_of(raw)
    assert fingerprint_of(raw) == without, raw.strip()[:500]


def write_string(chance):
    characters = chance.choices(CHARACTERS, k=chance.choice([0, 1, 1, 2, 3, 40]))
    return '"' + "".join(characters) + '"'


def write_decimal(chance):
    whole = chance.randrange(10 ** chance.randrange(9))
    fraction = str(chance.randrange(10 ** chance.randrange(9)))
    return f"{whole}.{fraction.zfill(chance.randrange(8))}"


def write_spellings(chance, depth=2):
    kind = chance.randrange(7 if depth else 4)
    if kind == 0:
        return chance.choice([*NUMBERS, "true", "false", "null"])
    if kind == 1:
        return write_decimal(chance)
    if kind < 4:
        return write_string(chance)
    space = chance.choice(["", *" \t\r\n"])
    values = [write_spellings(chance, depth - 1) + space for _ in range(chance.randrange(5))]
    if kind == 4:
        return "[" + ",".join(values) + "]"
    members = [f"{write_string(chance)}{space}:{value}" for value in values]
    return "{" + ",".join(members) + "}"


def damage(chance, raw):
    start = chance.randrange(len(raw) + 1)
    end = start + chance.randrange(2)
    return raw[:start] + chance.choice(DAMAGE) + raw[end:]


@pytest.mark.parametrize("write", [write_spellings, write_json, write_number])
@pytest.mark.parametrize("count", [2_000, pytest.param(20_000, marks=pytest.mark.thorough)])
def test_random_texts_have_the_same_fingerprint_with_and_without_msgspec(write, count):
    chance = random.Random(count)
    writers = Counter()
    for _ in range(count):
        raw = write(chance).encode()
        if chance.random() < 0.3:
            raw = damage(chance, raw)
        if chance.random() < 0.3:  # Many floats are checked in another way.
            raw = b"[" + b"1.5," * 100 + raw + b"]"
        raw = enlarge(raw)
        assert_workers_agree(raw)
        expected = text_or_none(lambda raw: canonical_json(parse_exactly(raw)), raw)
        assert text_or_none(lambda raw: canonicalize(raw)[0], raw) == expected, raw.strip()
        writers["msgspec" if fast_json.rewrite(raw) else "json"] += 1
    assert min(writers["msgspec"], writers["json"]) > count / 10


@pytest.mark.parametrize(
    "text",
    [
        *NUMBERS,
        "[NaN, -Infinity]",
        '"\x7f"',
        r'["\ud800", "\udc00\ud800"]',
        r'"\ud800\u0061"',
        r'{"a": 1, "\u0061": 2}',
        r'{"a": 1, "a": "\u003a"}',
        r'{"exact\u0020number": "1.5"}',
    ],
    ids=ascii,
)
def test_a_rare_spelling_has_the_same_fingerprint_with_and_without_msgspec(text):
    assert_workers_agree(enlarge(text.encode()))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-32"])
def test_a_byte_order_mark_or_another_encoding_has_the_same_fingerprint_with_and_without_msgspec(encoding):
    assert_workers_agree(enlarge(ORDER).decode().encode(encoding))


@pytest.mark.parametrize("is_escaped", [False, True])
def test_text_that_is_mostly_not_ascii_is_left_to_json(is_escaped):
    raw = json.dumps(["Привет, 世界"] * 100, ensure_ascii=is_escaped).encode()
    assert fast_json.rewrite(raw) is None
    assert_workers_agree(raw)


def test_msgspec_escapes_every_character_as_json_does():
    text = "".join(map(chr, [*range(0xD800), *range(0xE000, 0x110000)]))
    expected = json.dumps(text).encode()
    for raw in (expected, json.dumps(text, ensure_ascii=False).encode()):
        is_same = fast_json._rewrite_with_msgspec(raw) == (expected, text)
        assert is_same  # pytest would take minutes to show the difference.


@pytest.mark.parametrize("size", [10, 20, 200])
def test_msgspec_sorts_names_as_json_does(size):
    chance = random.Random(size)
    for _ in range(30):
        value = {json.loads(write_string(chance)): 0 for _ in range(size)}
        assert fast_json._rewrite_with_msgspec(json.dumps(value).encode()) == (canonical_json(value), value)


@pytest.mark.parametrize(("opening", "closing"), [(b"[", b"]"), (b'{"a":', b"}")])
def test_deep_nesting_has_the_same_fingerprint_with_and_without_msgspec(opening, closing):
    # Python 3.11 runs out of stack just below 1000 levels, and later versions further down.
    for depth in (100, 101, 750, *range(880, 1000), 1500, 10_000):
        assert_workers_agree(enlarge(opening * depth + b"1.50" + closing * depth))


def test_msgspec_alone_reads_a_large_body_with_prices_times_and_ids():
    expected = canonicalize(ORDER)
    assert fast_json.is_available()
    with patch("json.JSONDecoder.decode", side_effect=AssertionError):
        assert canonicalize(enlarge(ORDER)) == expected


@pytest.mark.parametrize(
    "value", ["Parcel 9400111899223197428490, for Müller\n🎂", 9400111899223197428490, 0.1 + 0.2], ids=ascii
)
def test_msgspec_reads_tracking_numbers_and_computed_floats(value):
    document = {"price": 19.9, "discount": 0.0, "value": value}
    assert fast_json.rewrite(enlarge(json.dumps(document).encode())) == (canonical_json(document), document)


def test_a_large_body_needs_no_msgspec(monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "msgspec", None)
    assert fingerprint_of(enlarge(ORDER)) == fingerprint_of(ORDER)
    assert not caplog.records


ENCODE = msgspec.json.encode
OTHER_VERSIONS = {
    "has no argument for the order": lambda value: b"",
    "does not sort": lambda value, order: ENCODE(value),
    "escapes slashes": lambda value, order: ENCODE(value, order=order).replace(b"/", rb"\/"),
    "drops a fraction of zero": lambda value, order: ENCODE(value, order=order).replace(b".0,", b","),
}


@pytest.mark.parametrize("version", OTHER_VERSIONS)
def test_a_msgspec_that_writes_differently_is_not_used_and_is_reported_once(version, monkeypatch, caplog):
    monkeypatch.setattr(msgspec.json, "encode", OTHER_VERSIONS[version])
    for _ in range(2):
        assert fingerprint_of(enlarge(ORDER)) == fingerprint_of(ORDER)
    (message,) = caplog.messages
    assert "install another version" in message


def test_a_msgspec_that_reads_names_in_another_order_is_not_used(monkeypatch):
    sorting = SimpleNamespace(decode=lambda raw: json.loads(raw, object_pairs_hook=lambda pairs: dict(sorted(pairs))))
    monkeypatch.setattr(msgspec.json, "Decoder", lambda float_hook: sorting)
    assert not fast_json.is_available()
