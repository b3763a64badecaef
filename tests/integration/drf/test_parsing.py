"""A large JSON body is parsed once, and neither the view nor the fingerprint can tell."""

import gc
import hashlib
import json
import random
import tracemalloc
from collections import Counter
from io import BytesIO
from unittest.mock import patch
from uuid import uuid4

import pytest
from django.test import RequestFactory
from rest_framework.decorators import api_view
from rest_framework.exceptions import ParseError
from rest_framework.parsers import JSONParser
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import FingerprintRules, IdempotencyPolicy
from django_idempotency.core.canonical import canonicalize
from django_idempotency.drf import IdempotencyMixin, idempotent, parsing
from django_idempotency.models import IdempotencyKey
from tests.support.sending.json_texts import write_json

pytestmark = pytest.mark.django_db

JSON = "application/json"
ORDER = '{"total": 19.90, "for": "René", "lines": [2, 1.0]}'.encode().ljust(parsing.SMALLEST_SHARED)
VALUES = (
    *("0", "-0", "-0.0", "1", "1.0", "1.50", "1E2", "1e-7", "1e16", "0.30000000000000004", "1e400", "-1e-400"),
    *("18446744073709551616", "-9223372036854775809", "9" * 400, "9" * 5000, "NaN", "Infinity", "-Infinity"),
    *("true", "null", '"é😀"', r'"\ud83d\ude00"', r'"\ud800"', r'"\u0000"', '"NaN"', "[" * 150 + "]" * 150),
)


@pytest.fixture(autouse=True)
def _new_process(monkeypatch):
    monkeypatch.setattr(parsing, "_parsing_endpoints", set())


def read_data(request):
    return request.data


class Site:
    """The same handler with and without protection. It notes what ``read`` returns or raises."""

    def __init__(self, read=read_data, way="mixin", rules=None, **attributes):
        self.read, self.seen = read, None
        policy = IdempotencyPolicy(scope=lambda request: "everyone", fingerprint=rules)
        attributes = {"authentication_classes": (), "permission_classes": (), **attributes}
        if way == "mixin":
            plain = type("Plain", (APIView,), {"post": lambda _, request: self.handle(request), **attributes})
            self.plain = plain.as_view()
            self.protected = type("Protected", (IdempotencyMixin, plain), {"idempotency_policy": policy}).as_view()
        else:

            def create(request):
                return self.handle(request)

            vars(create).update(attributes)
            self.plain = api_view(["POST"])(create)
            self.protected = idempotent(policy)(api_view(["POST"])(create))
        self.send(self.protected, ORDER)  # The first request shows whether the view parses.

    def handle(self, request):
        try:
            self.seen = repr(self.read(request))  # Unlike ==, this shows types, -0.0 and the order of names.
        except (ParseError, ValueError) as error:
            self.seen = repr(error)
        return Response(status=201)

    def send(self, view, raw, content_type=JSON, key=None):
        self.seen, self.key = None, key or str(uuid4())
        request = RequestFactory().generic("POST", "/", raw, headers={"Idempotency-Key": self.key})
        request.META["CONTENT_TYPE"] = content_type  # The factory would convert the body to this charset.
        return view(type(request)(request.META))

    def compare(self, raw, content_type=JSON):
        """Assert that the protected view sees the same, and return how often the REST framework has parsed for it."""
        self.send(self.plain, raw, content_type)
        expected = self.seen
        with patch("json.load", wraps=json.load) as load:
            assert self.send(self.protected, raw, content_type).status_code == 201
        assert self.seen == expected, raw.strip()[:500]
        return load.call_count


def write_document(chance, depth=2):
    kind = chance.randrange(3 if depth else 1)
    if kind == 0:
        return chance.choice(VALUES) if chance.random() < 0.5 else str(chance.randrange(9999) / 100)
    values = [write_document(chance, depth - 1) for _ in range(chance.randrange(4))]
    if kind == 1:
        return "[" + ",".join(values) + "]"
    return "{" + ",".join(f'"{chance.choice("zyxcbaé")}": {value}' for value in values) + "}"


def write_request(chance):
    write = chance.choice([write_document, write_document, write_json])
    text = f'{{"z": {write(chance)}, "a": {write(chance)}}}' if chance.random() < 0.8 else write(chance)
    text = text.ljust(parsing.SMALLEST_SHARED)
    if chance.random() < 0.8:
        return text.encode(), chance.choice([JSON, f"{JSON}; charset=UTF-8", f"{JSON}; charset=utf8"])
    raw = chance.choice([text.encode(), text.encode("utf-8-sig"), text.encode("utf-16"), text.encode() + b"\xc3"])
    return raw, JSON + chance.choice(["", "", "; charset=latin-1", "; charset=utf-16", "; charset=utf-8-sig"])


def hash_anew(body, rules):
    return hashlib.sha256(canonicalize(body.raw).text).hexdigest()


@pytest.mark.parametrize(("way", "is_strict"), [("mixin", True), ("decorator", False)])
@pytest.mark.parametrize(
    "count", [20, pytest.param(150, marks=pytest.mark.wide), pytest.param(2_000, marks=pytest.mark.thorough)]
)
def test_random_bodies_give_the_data_of_the_parser_and_the_exact_fingerprint(monkeypatch, way, is_strict, count):
    monkeypatch.setattr(JSONParser, "strict", is_strict)  # STRICT_JSON is read on import.
    site, chance, parses = Site(way=way), random.Random(count + is_strict), Counter()
    for _ in range(count):
        raw, content_type = write_request(chance)
        parses[site.compare(raw, content_type)] += 1
        with patch("django_idempotency.core.fingerprint._hash_json", hash_anew):
            retry = site.send(site.protected, raw, content_type, site.key)
        assert (retry.status_code, site.seen) == (201, None), raw.strip()[:500]
    assert min(parses[0], parses[1]) > count / 5


@pytest.mark.parametrize("is_strict", [True, False])
def test_each_rare_value_reaches_the_view_as_its_parser_reads_it(monkeypatch, is_strict):
    monkeypatch.setattr(JSONParser, "strict", is_strict)
    site = Site()
    for value in (*VALUES, '{"b": 1, "a": 2, "b": 3}', "[" * 700 + "]" * 700):
        site.compare(f"[{value}]".encode().ljust(parsing.SMALLEST_SHARED))


def test_a_body_with_long_decimals_is_not_left_to_the_slower_parser():
    assert Site().compare(b"[0.100000000000000000001]".ljust(parsing.SMALLEST_SHARED)) == 0


def test_a_body_is_parsed_once_for_the_fingerprint_and_the_view():
    site = Site()
    with patch("msgspec.json.decode", side_effect=AssertionError):
        assert site.compare(ORDER) == 0


def test_a_large_body_is_read_in_the_default_charset(settings):
    settings.DEFAULT_CHARSET = "latin-1"
    assert Site().compare(ORDER) == 1


def replace_body(request):
    request._request._body = b'{"other": 1}'
    request._request._stream = BytesIO(request._request._body)
    return request.data


def parse_closed_stream(request):
    stream = BytesIO(ORDER)
    stream.close()
    return request.parsers[0].parse(stream, parser_context=request.parser_context)


def change_and_parse_again(request):
    request.data["lines"].clear()
    return request.parsers[0].parse(BytesIO(ORDER), JSON, request.parser_context)


def change_charset(request):
    request.parser_context["encoding"] = "latin-1"
    return request.data


def inspect_parsers(request):
    return [(type(parser), parser.media_type) for parser in request.parsers], request.data


@pytest.mark.parametrize(
    "read", [replace_body, parse_closed_stream, change_and_parse_again, change_charset, inspect_parsers]
)
def test_a_view_that_handles_its_parsers_or_its_body_sees_the_same_with_a_key(read):
    Site(read).compare(ORDER)


def test_a_view_can_make_its_parser_read_nan():
    def read_leniently(request):
        request.parsers[0].strict = False
        return request.data

    site = Site(read_leniently)
    site.compare(b"[NaN]".ljust(parsing.SMALLEST_SHARED))
    assert site.seen == "[nan]"


def test_a_subclass_of_the_json_parser_parses_by_itself():
    class Subclass(JSONParser):
        pass

    assert Site(parser_classes=[Subclass]).compare(ORDER) == 1


def test_parsers_that_requests_share_are_not_changed():
    parser = JSONParser()
    shared = [parser]
    assert Site(get_parsers=lambda view: shared).compare(ORDER) == 0
    assert (shared, vars(parser)) == ([parser], {})


def test_the_view_gets_the_data_that_a_permission_has_parsed_and_changed():
    site = Site()
    with patch.object(APIView, "check_permissions", lambda view, request: request.data.pop("total")):
        assert site.compare(ORDER) == 1
    assert "total" not in site.seen


def test_a_view_that_changes_its_data_does_not_change_the_fingerprint():
    site = Site(lambda request: request.data.clear())
    assert site.compare(ORDER) == 0
    assert len(set(IdempotencyKey.objects.values_list("fingerprint", flat=True))) == 1
    assert site.send(site.protected, ORDER.replace(b"19", b"20"), key=site.key).status_code == 422


@pytest.mark.parametrize("rules", [FingerprintRules(exclude=["total"]), FingerprintRules(include=["for"])])
def test_the_view_gets_the_fields_that_are_not_compared(rules):
    site = Site(rules=rules)
    site.compare(ORDER)
    assert site.send(site.protected, ORDER.replace(b"19", b"20"), key=site.key).status_code == 201


MANY_OBJECTS = json.dumps([{}] * 20_000).encode()
"""Its value takes more than fifteen times its size."""


@pytest.fixture
def allocated():
    gc.disable()  # It would free a request sooner or later.
    tracemalloc.start()
    yield lambda: tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    gc.enable()


def test_no_value_is_kept_while_a_view_runs_that_never_parses(allocated):
    site = Site(lambda request: allocated())
    before = allocated()
    site.send(site.protected, MANY_OBJECTS)
    assert int(site.seen) - before < 8 * len(MANY_OBJECTS)


def test_a_value_that_the_view_has_not_asked_for_ends_with_the_request(allocated):
    site = Site()
    site.read = lambda request: None
    before = allocated()
    site.send(site.protected, MANY_OBJECTS)
    assert allocated() - before < 8 * len(MANY_OBJECTS)
