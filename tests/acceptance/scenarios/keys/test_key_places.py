"""Views whose policy says where the key is: in another header, or in the body."""

import json
from uuid import uuid4

import pytest
from django.test.client import BOUNDARY, MULTIPART_CONTENT, encode_multipart
from rest_framework.parsers import BaseParser
from rest_framework.permissions import BasePermission
from rest_framework.response import Response

from django_idempotency import FingerprintRules, IdempotencyMode, IdempotencyPolicy
from django_idempotency.keys import from_body, from_header
from django_idempotency.operations import operation
from django_idempotency.operations.definitions import registry
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import WAYS, Reply, function, viewset
from tests.support.sending.multipart import multipart

pytestmark = pytest.mark.usefixtures("committed")

QUICK = ("viewset", "function")
every_way = pytest.mark.parametrize(
    "way", [pytest.param(way, marks=() if way in QUICK else pytest.mark.full) for way in WAYS]
)

EVENT = {"id": "evt_1", "amount": 5}


def credit():
    """A handler that has an effect, and shows what it got."""
    return Handling(lambda call: Reply(201, {"effect": str(effect().pk), "got": call.data}))


@every_way
def test_the_key_is_a_field_of_the_body(site, way, mode):
    handler = credit()
    site.add(WAYS[way](handler, {"key": from_body("id"), "mode": mode}))
    first = site.send(None, EVENT)
    assert (first.status_code, first.json()["got"]) == (201, EVENT)
    assert_replays(site.send("of-no-interest", EVENT), first)
    assert problem(site.send(None, EVENT | {"amount": 6})) == "key-reused"
    assert site.send(None, EVENT | {"id": "evt_2"}).status_code == 201
    assert (handler.entered, rows(), records("sealed")) == (2, 2, 2)


def test_a_view_reads_the_stream_after_a_permission_and_the_key_have_read_the_body(site):
    class Signed(BasePermission):
        def has_permission(self, request, view):
            return bool(request.body)

    def create(view, request):
        return Response(len(request.stream.read()), 201)

    site.add(viewset(credit(), {"key": from_body("id")}, permission_classes=[Signed], create=create))
    body = encode_multipart(BOUNDARY, EVENT)
    assert site.send(None, body, content_type=MULTIPART_CONTENT).json() == len(body)


def test_the_same_event_of_another_caller_is_another_one(site):
    site.add(function(credit(), {"key": from_body("id")}))
    ours, theirs = site.send(None, EVENT), site.send(None, EVENT, user="ben")
    assert (ours.status_code, theirs.status_code) == (201, 201)
    assert ours.json()["effect"] != theirs.json()["effect"]


@every_way
def test_a_form_with_a_file_reaches_the_view_whole(site, way):
    handler = Handling(lambda call: Reply(201, {"got": [each.read().decode() for each in call.files.values()]}))
    site.add(WAYS[way](handler, {"key": from_body("id")}))

    def send(content):
        body, content_type = multipart([("id", "k-1")], [("invoice", "invoice.txt", "text/plain", content)])
        return site.send(None, body, content_type=content_type)

    first = send(b"five euros")
    assert (first.status_code, first.json()) == (201, {"got": ["five euros"]})
    assert_replays(send(b"five euros"), first)
    assert problem(send(b"six euros")) == "key-reused"


@every_way
def test_a_refusal_names_the_place(site, way):
    site.add(WAYS[way](credit(), {"key": from_body("id")}))
    missing, malformed = site.send("in-the-header", {}), site.send(None, {"id": ""})
    assert (problem(missing), problem(malformed)) == ("missing-key", "malformed-key")
    assert all("the field id of the body" in each.json()["detail"] for each in (missing, malformed))
    assert (rows(), records()) == (0, 0)


@every_way
def test_a_view_that_requires_no_key_gets_the_body_too(site, way):
    site.add(WAYS[way](credit(), {"key": from_body("id"), "required": False}))
    assert site.send(None, {"amount": 5}).json()["got"] == {"amount": 5}
    assert records() == 0


@every_way
def test_where_nothing_is_protected_it_is_only_counted(site, way, settings):
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    site.add(WAYS[way](credit(), {"key": from_body("id")}))
    for body in (EVENT, EVENT, {}, {"id": ""}):
        response = site.send(None, body)
        assert (response.status_code, response.json()["got"]) == (201, body)
    assert (rows(), records()) == (4, 0)


@pytest.mark.parametrize("way", QUICK)
def test_a_callable_that_fails_stops_no_request_that_is_only_observed(site, way, settings):
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    site.add(WAYS[way](credit(), {"key": lambda request: json.loads(request.body)["id"]}))
    assert site.send(None, {"amount": 5}).status_code == 201


def test_the_log_of_its_error_quotes_nothing_that_the_client_sent(site, settings, caplog):
    """That may be a secret, or clear a terminal."""
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    site.add(function(Handling(lambda call: Reply()), {"key": lambda request: int(request.body)}))
    site.send(None, b"card 4111")
    assert "could not be read: ValueError." in caplog.text
    assert "card 4111" not in caplog.text


@pytest.mark.full
def test_a_request_without_a_key_may_have_any_json_in_the_place_of_its_form(site):
    view = function(Handling(lambda call: Reply()), {"required": False})

    def parse_json(request):
        request.POST = json.loads(request.body)
        return view(request)

    site.add(parse_json)
    assert site.send(None, b"null").status_code == 201


def test_a_view_without_a_claim_need_not_read_its_whole_body(site, case):
    def count_unread(call):
        call.django_request.read(1)
        return Reply(413, len(call.django_request.META["wsgi.input"]))

    policy = {"key": from_header("X-Event"), "required": False}
    for way, method in ((function, "POST"), (viewset, "PUT")):
        with case(method):
            site.add(way(Handling(count_unread), policy))
            assert site.send(None, b"0123456789", method=method).json() == 9


@pytest.mark.parametrize(
    ("body", "content_type"),
    [
        (b"{", "application/json"),
        (b"ping", "text/plain"),
        (b'--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n1\r\n--b--\r\n', "multipart/form-data; boundary=b"),
    ],
)
def test_a_view_that_is_only_observed_reads_what_has_no_key(site, settings, body, content_type):
    """The callable fails, after it has consumed the body and the framework has noted that there is no data."""
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
    handler = Handling(lambda call: Reply(200, call.django_request.read().decode()))
    site.add(viewset(handler, {"key": lambda request: request.data["id"]}))
    response = site.send(None, body, content_type=content_type)
    assert (response.status_code, response.json()) == (200, body.decode())


@pytest.mark.parametrize("way", ["viewset", pytest.param("api_view", marks=pytest.mark.full)])
def test_a_permission_may_read_the_body_first(site, way, monkeypatch):
    def reads(permission, request, view):
        return bool(request.data)

    monkeypatch.setattr("rest_framework.permissions.IsAuthenticated.has_permission", reads)
    site.add(WAYS[way](credit(), {"key": lambda request: json.loads(request.body)["id"]}))
    first = site.send(None, EVENT)
    assert first.status_code == 201
    assert_replays(site.send(None, EVENT), first)


def test_a_permission_may_read_the_stream_before_an_override_chooses_the_policy(site):
    class Text(BaseParser):
        media_type = "text/plain"

        def parse(self, stream, media_type=None, parser_context=None):
            return {"text": stream.read().decode()}

    class Reads(BasePermission):
        def has_permission(self, request, view):
            return bool(request.data)

    policy = IdempotencyPolicy(key=from_header("X-Event-Id"))
    members = {"get_idempotency_policy": lambda view: policy, "permission_classes": [Reads], "parser_classes": [Text]}
    site.add(viewset(credit(), {}, **members))
    sent = {"content_type": "text/plain", "headers": {"X-Event-Id": "evt_1"}}
    first = site.send(None, b"five", **sent)
    assert first.json()["got"] == {"text": "five"}
    assert_replays(site.send(None, b"five", **sent), first)
    assert problem(site.send(None, b"six", **sent)) == "key-reused"


def test_an_operation_runs_under_the_key_of_the_body(site):
    @operation(f"credited.{uuid4().hex}")
    def pay(op):
        return op.finish(lambda: {"row": str(effect().pk)}, status=201)

    def act(call):
        answer = pay()
        return Reply(answer.status, answer.data)

    try:
        site.add(function(Handling(act), {"key": from_body("id"), "mode": IdempotencyMode.PHASED}))
        first = site.send(None, EVENT)
        assert_replays(site.send(None, EVENT), first)
    finally:
        registry.pop(pay.definition.name)
    assert (first.status_code, rows()) == (201, 1)


def test_json_that_its_client_calls_a_form(site):
    """As curl and jQuery do. As a form it has one field, which is neither the key nor included."""
    handler = Handling(lambda call: Reply(201, json.loads(call.request.body)))
    site.add(function(handler, {"key": from_body("id"), "fingerprint": FingerprintRules(include=["amount"])}))
    form = "application/x-www-form-urlencoded"
    assert site.send(None, EVENT, content_type=form).json() == EVENT
    assert problem(site.send(None, EVENT | {"amount": 6}, content_type=form)) == "key-reused"
    assert problem(site.send(None, b"[0].amount=5&id=evt_1", content_type=form)) == "key-reused", "this is a form"
    assert problem(site.send(None, json.dumps(EVENT).encode("utf-16-le"), content_type=form)) == "key-reused"


def test_the_key_of_a_multipart_form_that_django_does_not_parse(site):
    site.add(function(Handling(lambda call: Reply(200, len(call.request.read()))), {"key": from_body("id")}))
    body, content_type = multipart([("id", "evt_1")], [("page", "page.txt", "text/plain", b"a page")])
    first, again = (site.send(None, body, method="PATCH", content_type=content_type) for _ in range(2))
    assert first.json() == len(body)
    assert_replays(again, first)
    assert problem(site.send(None, body, method="PATCH", content_type="multipart/form-data")) == "missing-key"


def adds_a_field(get_response):
    def middleware(request):
        request.POST = request.POST.copy()
        request.POST["tenant"] = "acme"
        return get_response(request)

    return middleware


def keeps_the_body(get_response):
    def middleware(request):
        request._body = request.read()
        return get_response(request)

    return middleware


def keeps_no_body(get_response):
    """As some do if the body is too large for their log. The stream is unread."""

    def middleware(request):
        request._body = b""
        return get_response(request)

    return middleware


def takes_the_method_from_the_form(get_response):
    def middleware(request):
        request.method = request.POST["_method"]
        return get_response(request)

    return middleware


@pytest.mark.wide
@pytest.mark.parametrize(
    ("middleware", "method"),
    [
        ("adds_a_field", "PATCH"),
        ("keeps_the_body", "PATCH"),
        ("keeps_no_body", "PATCH"),
        ("takes_the_method_from_the_form", "POST"),
    ],
)
def test_a_middleware_does_not_hide_the_key_of_a_multipart_form(site, settings, middleware, method):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.{middleware}"]
    site.add(function(Handling(answers(200)), {"key": from_body("id")}))

    def send(amount):
        body, content_type = multipart([("id", "evt_1"), ("_method", "PATCH"), ("amount", amount)], [])
        return site.send(None, body, method=method, content_type=content_type)

    first = send("5")
    assert first.status_code == 200
    assert_replays(send("5"), first)
    assert problem(send("6")) == "key-reused"
