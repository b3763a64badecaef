"""A client encodes its body again for a retry, and gets other bytes. With a new key, it would make a duplicate."""

import gzip
import json
from urllib.parse import urlencode

import pytest
from django.core.files.uploadedfile import SimpleUploadedFile
from django.test.client import BOUNDARY, MULTIPART_CONTENT, encode_multipart

from django_idempotency import FingerprintRules
from tests.acceptance.scenarios.phased_helpers import lapse, put_up, three_lines
from tests.acceptance.scenarios.shared_checks import assert_replays_large_json
from tests.acceptance.scenarios.site import BODY, Handling, assert_replays, problem, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import WAYS, every_framework, function

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("own_registry", "committed")]

JSON, FORM = "application/json", "application/x-www-form-urlencoded"
LARGE = BODY | {"note": "n" * 300_000}


def reordered(fields):
    return dict(reversed(fields.items()))


def as_json(fields):
    return json.dumps(fields).encode()


def upload(content, **fields):
    return encode_multipart(BOUNDARY, {"photo": SimpleUploadedFile("photo.jpg", content), **fields})


ENCODINGS = {
    "compressed JSON": (JSON, lambda fields: gzip.compress(as_json(fields), mtime=0)),
    "JSON in another charset": (f"{JSON}; charset=iso-8859-1", as_json),
    "JSON with a byte order mark": (JSON, lambda fields: json.dumps(fields).encode("utf-8-sig")),
    "JSON that repeats a name": (JSON, lambda fields: b'{"amount": 0, ' + as_json(fields)[1:]),
    "JSON that is called a form": (FORM, as_json),
    "JSON that is called text": ("text/plain", as_json),
    "a file": (MULTIPART_CONTENT, lambda fields: upload(as_json(fields))),
}


def assert_asks_for_the_same_bytes(refused):
    assert (refused.status_code, problem(refused)) == (422, "key-reused")
    detail = refused.json()["detail"]
    assert "byte for byte" in detail
    assert "a retry must send the same bytes" in detail
    assert "new key" not in detail


@every_framework
def test_a_body_that_is_compared_by_its_bytes_is_told_to_send_the_same_ones(site, case, way):
    for name, (kind, encode) in ENCODINGS.items():
        with case(name):
            site.add(way(Handling(answers()), {}))
            first = site.send(body=encode(BODY), content_type=kind)
            assert_asks_for_the_same_bytes(site.send(body=encode(reordered(BODY)), content_type=kind))
            assert_replays(site.send(body=encode(BODY), content_type=kind), first)
            assert rows() == 1


def test_a_retry_of_an_unfinished_request_is_told_to_send_the_same_bytes(site, pay, outside):
    outside.answers = [TimeoutError()]
    put_up(site, function, three_lines(pay))
    assert site.send(body=json.dumps(BODY).encode("utf-8-sig")).status_code == 503
    refused = site.send(body=json.dumps(reordered(BODY)).encode("utf-8-sig"))
    assert_asks_for_the_same_bytes(refused)
    assert refused.json()["unfinished"]
    assert "another key" not in refused.json()["detail"]


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_large_json_in_another_order_is_replayed(site, way):
    assert_replays_large_json(site, way)


def test_a_large_form_in_another_order_is_replayed(site):
    form = BODY | {"note": "n" * 1_100_000}
    site.add(function(Handling(answers()), {}))
    first = site.send(body=urlencode(form).encode(), content_type=FORM)
    assert_replays(site.send(body=urlencode(reordered(form)).encode(), content_type=FORM), first)


def test_white_space_may_make_a_small_body_large_and_a_large_one_small(site, case):
    small, large = as_json(BODY), as_json(BODY) + b" " * 300_000
    for name, one, other in [("grows", small, large), ("shrinks", large, small)]:
        with case(name):
            site.add(function(Handling(answers()), {}))
            first = site.send(body=one)
            assert_replays(site.send(body=other), first)


def test_large_json_in_another_order_finishes_its_operation(site, pay, outside):
    outside.answers = [TimeoutError()]
    put_up(site, function, three_lines(pay))
    assert site.send(body=LARGE).status_code == 503
    lapse()
    assert site.send(body=reordered(LARGE)).status_code == 201
    assert (rows(), len(set(outside.keys))) == (2, 1)


def test_the_values_of_json_are_compared_up_to_the_limit_of_django(site, case, settings):
    for limit, size, status in [
        (400_000, 399_900, 201),
        (400_000, 400_000, 422),
        (None, 3_000_000, 201),
        (None, 17 * 1024 * 1024, 422),
    ]:
        with case(f"{size} of {limit}"):
            settings.DATA_UPLOAD_MAX_MEMORY_SIZE = limit
            body = BODY | {"note": "n" * size}
            site.add(function(Handling(answers()), {}))
            first = site.send(body=body)
            assert site.send(body=reordered(body)).status_code == status
            assert_replays(site.send(body=body), first)
            assert rows() == 1


def test_the_refusal_of_a_body_that_is_compared_by_its_values_speaks_of_no_bytes(site, case):
    without_photo = {"fingerprint": FingerprintRules(exclude=["photo"])}
    for name, policy, kind, encode in [
        ("JSON", {}, JSON, as_json),
        ("a form", {}, FORM, lambda fields: urlencode(fields).encode()),
        ("a multipart form", {}, MULTIPART_CONTENT, lambda fields: encode_multipart(BOUNDARY, fields)),
        ("large JSON under rules", without_photo, JSON, lambda fields: as_json(LARGE | fields)),
        ("an excluded file", without_photo, MULTIPART_CONTENT, lambda fields: upload(b"photo", **fields)),
    ]:
        with case(name):
            site.add(function(Handling(answers()), policy))
            site.send(body=encode(BODY), content_type=kind)
            refused = site.send(body=encode(BODY | {"amount": "2"}), content_type=kind)
            assert problem(refused) == "key-reused"
            assert "byte" not in refused.json()["detail"]
