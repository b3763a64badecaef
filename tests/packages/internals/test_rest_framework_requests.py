from functools import wraps

import pytest
from rest_framework.parsers import JSONParser
from rest_framework.request import Request

from django_idempotency.internals.rest_framework import asks_for_utf8, django_request, is_plain_json_parser, with_method


def test_djangos_request_is_found_in_its_wrapper(rf):
    request = rf.post("/")
    assert django_request(Request(request)) is request


def test_only_the_copy_of_a_request_has_the_other_method(rf):
    request = Request(rf.put("/"))
    assert (with_method(request, "POST").method, request.method) == ("POST", "PUT")


@pytest.mark.parametrize(
    ("default", "parameter", "expected"),
    [
        ("utf-8", "", True),
        ("latin-1", "", False),
        ("latin-1", "; charset=UTF8", True),
        ("utf-8", "; charset=utf-16", False),
    ],
)
def test_the_context_of_a_parser_has_the_charset_of_the_request(rf, settings, default, parameter, expected):
    settings.DEFAULT_CHARSET = default
    request = Request(rf.post("/", {}, content_type=f"application/json{parameter}"))
    assert asks_for_utf8(request.parser_context) is expected


@pytest.mark.parametrize("decorate", [lambda parse: parse, wraps(JSONParser.parse)], ids=["replaced", "wrapped"])
def test_a_json_parser_whose_class_is_patched_is_not_plain(monkeypatch, decorate):
    assert is_plain_json_parser(JSONParser())
    monkeypatch.setattr(JSONParser, "parse", decorate(lambda *args: {}))
    assert not is_plain_json_parser(JSONParser())
