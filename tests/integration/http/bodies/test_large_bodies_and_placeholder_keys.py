"""Large bodies, deep bodies, and keys that stand for a missing value."""

import json
from urllib.parse import urlencode

import pytest
from django.http import HttpResponse
from django.test import RequestFactory, override_settings
from rest_framework.views import APIView

from django_idempotency import FingerprintRules, IdempotencyPolicy
from django_idempotency.core.fingerprint import FORM
from django_idempotency.core.nesting import MAX_DEPTH, is_too_deep
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body

pytestmark = pytest.mark.django_db

JSON = "application/json"
RULES = FingerprintRules(exclude=["sent_at"])
LARGE = pytest.mark.parametrize(("write", "kind", "size"), [(json.dumps, JSON, 300_000), (urlencode, FORM, 2_000_000)])


def order(request):
    return HttpResponse(len(json.loads(request.body) if request.content_type == JSON else request.POST), status=201)


def post(body, kind=JSON, sent_key="k", **fields):
    request = RequestFactory().post("/", body, kind, headers={"Idempotency-Key": sent_key})
    return idempotent_view(scope=lambda request: "shop", **fields)(order)(request)


@LARGE
def test_rules_apply_to_a_large_body(write, kind, size):
    bodies = (write({"sent_at": time, "text": letter * size}) for time, letter in enumerate("aab"))
    assert [post(body, kind, fingerprint=RULES).status_code for body in bodies] == [201, 201, 422]


@LARGE
@pytest.mark.parametrize("rules", [FingerprintRules(), RULES])
def test_a_large_body_that_was_recorded_by_its_bytes_is_replayed(write, kind, size, rules):
    body = write({"sent_at": 1, "text": "a" * size})
    request = RequestFactory().post("/", body, kind, headers={"Idempotency-Key": "k"})
    assert request.body  # A form that is in memory already is not refused.
    with override_settings(DATA_UPLOAD_MAX_MEMORY_SIZE=1):  # Beyond the limit, the bytes are recorded.
        idempotent_view(scope=lambda request: "shop", endpoint="order")(lambda request: HttpResponse())(request)
    assert post(body, kind, endpoint="order", fingerprint=rules)["Idempotent-Replayed"] == "true"


@pytest.mark.parametrize(("depth", "status"), [(MAX_DEPTH, 201), (MAX_DEPTH + 1, 400), (500_000, 400)])
def test_json_is_refused_beyond_the_greatest_depth(depth, status):
    assert post("[" * depth + "]" * depth).status_code == status


@pytest.mark.wide
@pytest.mark.parametrize("spaces", [65_534, 65_535, 65_536, 70_000, 200_000])
@pytest.mark.parametrize(("depth", "status"), [(MAX_DEPTH, 201), (500_000, 400)])
def test_white_space_in_front_of_json_does_not_hide_its_depth(spaces, depth, status):
    assert post(" " * spaces + "[" * depth + "]" * depth).status_code == status


def test_deep_json_is_refused_if_the_rest_framework_parses_it_for_the_key():
    class Events(IdempotencyMixin, APIView):
        authentication_classes = permission_classes = ()
        idempotency_policy = IdempotencyPolicy(key=from_body("id"), scope=lambda request: "shop", endpoint="events")

        def post(self, request):
            return HttpResponse()

    response = Events.as_view()(RequestFactory().post("/", "[" * 500_000, JSON))
    assert (response.status_code, b"750 levels" in response.content) == (400, True)


@pytest.mark.parametrize("size", [1, 3, 10_000])
def test_brackets_in_strings_are_no_nesting_wherever_a_chunk_ends(size):
    flat = json.dumps(["\\", '"' + "[" * 800, *[{}] * 800]).encode()
    for raw, expected in ((flat, False), (flat[:-1] + b"," + b"[" * 800, True)):
        assert is_too_deep(raw[start : start + size] for start in range(0, len(raw), size)) is expected


@pytest.mark.wide
@pytest.mark.parametrize("size", [1, 7, 100_000])
@pytest.mark.parametrize("depth", [MAX_DEPTH, MAX_DEPTH + 1])
def test_the_limit_of_nesting_is_exact_when_each_level_has_siblings(size, depth):
    raw = b"[{},[]," * (depth - 1) + b"{}" + b",{}]" * (depth - 1)
    assert is_too_deep(raw[start : start + size] for start in range(0, len(raw), size)) is (depth > MAX_DEPTH)


@pytest.mark.parametrize("key", ["undefined", "null", "None", "<nil>", "NaN", '"[object Object]"'])
def test_a_key_that_stands_for_a_missing_value_is_refused(key):
    for response in (post("{}", sent_key=key), post({"id": key.strip('"')}, key=from_body("id"))):
        assert (response.status_code, b"missing value" in response.content) == (400, True)


@pytest.mark.parametrize(("field", "key"), [("0.ids.1", "b"), ("[0].ids[0]", "a"), ("1.ids", None), ("ids", None)])
def test_from_body_reaches_into_lists(field, key):
    assert from_body(field)(RequestFactory().post("/", [{"ids": ["a", "b"]}], JSON)) == key
