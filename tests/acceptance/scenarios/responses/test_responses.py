"""Responses of every kind: a retry gets the bytes of the first answer, or a clear word that they were not kept."""

import gzip
import io
import json
import zlib
from contextlib import suppress
from unittest import mock

import pytest
from django.db import DataError, connection, transaction
from django.http import (
    FileResponse,
    HttpResponse,
    HttpResponsePermanentRedirect,
    HttpResponseRedirect,
    JsonResponse,
    StreamingHttpResponse,
)
from django.template import engines
from django.template.response import TemplateResponse
from django.urls import path
from django.views.decorators.gzip import gzip_page
from rest_framework.response import Response

from django_idempotency import BodyCodec
from django_idempotency.models import IdempotencyKey
from tests.acceptance.scenarios.site import (
    BODY,
    KEY,
    REPLAYED,
    Handling,
    assert_replays,
    effect,
    problem,
    records,
    rows,
)
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import Reply, every_framework, function, viewset
from tests.support.databases.records import stored_response

pytestmark = pytest.mark.usefixtures("committed")


def bytes_of(response):
    return response.getvalue()


def acts(make):
    """A handler that has an effect and answers with what ``make`` makes of the request and the effect."""

    def handle(call):
        return make(call.django_request, effect())

    return Handling(handle)


class Late(HttpResponse):
    """Renders itself into another object, as Django allows."""

    def __init__(self, text):
        super().__init__()
        self._text = text

    def render(self):
        return HttpResponse(self._text, status=202, headers={"X-Late": "yes"})


def template(request, row):
    return TemplateResponse(request, engines["django"].from_string("<p>{{ row.pk }}</p>"), {"row": row}, status=201)


KINDS = {
    "HttpResponse": lambda request, row: HttpResponse(f"row {row.pk}", status=201),
    "HttpResponse of a generator": lambda request, row: HttpResponse(part for part in ("row ", str(row.pk))),
    "JsonResponse": lambda request, row: JsonResponse({"row": str(row.pk)}, status=201),
    "redirect": lambda request, row: HttpResponseRedirect(f"/things/{row.pk}/"),
    "empty": lambda request, row: HttpResponse(status=204),
    "template": template,
    "callable render": lambda request, row: Late(str(row.pk)),
    "stream": lambda request, row: StreamingHttpResponse((part for part in (b"row ", row.pk.bytes)), status=201),
    "stream of one pass": lambda request, row: StreamingHttpResponse(iter([b"a" * 70_000, b"b" * 70_000])),
    "file": lambda request, row: FileResponse(io.BytesIO(str(row.pk).encode()), as_attachment=True, filename="row.txt"),
    "PDF": lambda request, row: HttpResponse(b"%PDF-1.7\n%\xe2\xe3\xcf\xd3\n", content_type="application/pdf"),
    "latin-1": lambda request, row: HttpResponse("Grüße".encode("latin-1"), content_type="text/plain; charset=latin-1"),
    "NUL bytes": lambda request, row: HttpResponse(b"\x00\x01\x00", content_type="application/octet-stream"),
    "byte order mark": lambda request, row: HttpResponse(b"\xef\xbb\xbf[]", content_type="application/json"),
    "gzip as a file": lambda request, row: HttpResponse(gzip.compress(b"row"), content_type="application/gzip"),
    "every byte": lambda request, row: HttpResponse(bytes(range(256)) * 4, content_type="application/octet-stream"),
    "no content type": lambda request, row: HttpResponse(b"x", headers={"Content-Type": ""}),
}  # fmt: skip


@every_framework
def test_equal_bytes(site, case, way):
    for kind, make in KINDS.items():
        with case(kind):
            handler = acts(make)
            site.add(way(handler, {}))
            first, again = site.send(), site.send()
            assert bytes_of(again) == bytes_of(first)
            assert again.status_code == first.status_code
            assert again.headers[REPLAYED] == "true"
            # A longer Vary costs a cache a hit, a shorter one gives it a wrong answer.
            assert set(first.headers["Vary"].split(", ")) <= set(again.headers["Vary"].split(", "))
            kept = {name: value for name, value in first.items() if name not in ("Content-Length", "Vary")}
            assert {name: again.headers.get(name) for name in kept} == kept
            assert (handler.entered, rows(), records("sealed")) == (1, 1, 1)


def test_data_that_is_a_generator_is_rendered_once(site):
    handler = Handling(lambda call: Reply(201, (number for number in (effect().pk is not None, 2, 3))))
    site.add(viewset(handler, {}))
    first, again = site.send(), site.send()
    assert first.json() == [True, 2, 3]
    assert_replays(again, first)


def test_a_stream_that_fails_has_no_effect(site):
    def parts():
        yield b"beginning"
        raise RuntimeError("the end is missing")

    handler = Handling(lambda call: (effect(), StreamingHttpResponse(parts()))[1], answers())
    site.add(function(handler, {}))
    assert site.send().status_code == 500
    assert (rows(), records()) == (0, 0)
    assert site.send().status_code == 201


def test_an_asynchronous_stream_is_sent_and_not_kept(site):
    async def parts():
        yield b"part"

    handler = Handling(lambda call: (effect(), StreamingHttpResponse(parts()))[1])
    site.add(function(handler, {}))
    with pytest.warns(Warning, match="asynchronous iterators"):
        assert b"".join(site.send()) == b"part"
    assert problem(site.send()) == "response-not-stored"
    assert (handler.entered, rows()) == (1, 1)


@pytest.mark.wide
def test_a_file_that_the_web_server_fetches_is_sent_and_not_kept(site):
    """A replay would send what another request has written to that path since."""
    handler = Handling(lambda call: (effect(), HttpResponse(headers={"x-accel-redirect": "/exports/7.csv"}))[1])
    site.add(function(handler, {"replay_headers": ["Location"]}))
    first, retry = site.send(), site.send()
    assert (first["X-Accel-Redirect"], retry.get("X-Accel-Redirect")) == ("/exports/7.csv", None)
    assert problem(retry) == "response-not-stored"
    assert "exports" not in str(stored_response().headers)
    assert (handler.entered, rows()) == (1, 1)


def test_a_stream_that_is_not_kept_may_wait_for_a_task_that_starts_at_the_commit(site):
    started = []

    def events():
        yield ": started\n\n"
        yield "data: done\n\n" if started else "data: waiting\n\n"

    def handle(call):
        transaction.on_commit(lambda: started.append(effect()))
        return StreamingHttpResponse(events(), content_type="text/event-stream")

    site.add(function(Handling(handle), {"max_response_bytes": 0}))
    assert site.send().getvalue() == b": started\n\ndata: done\n\n"
    assert (problem(site.send()), rows()) == ("response-not-stored", 1)


BIG = {
    "bytes": lambda request, row: HttpResponse(b"x" * 101, status=201, headers={"Location": f"/things/{row.pk}/"}),
    "stream": lambda request, row: StreamingHttpResponse(
        (b"x" * 50 for _ in range(10)), status=201, headers={"Location": f"/things/{row.pk}/"}
    ),
    "file": lambda request, row: FileResponse(
        io.BytesIO(b"x" * 9000), status=201, headers={"Location": f"/things/{row.pk}/"}
    ),
}


class TestTheLimit:
    def test_over_it_the_first_answer_is_whole_and_a_retry_is_told(self, site, case):
        for kind, make in BIG.items():
            with case(kind):
                handler = acts(make)
                site.add(function(handler, {"max_response_bytes": 100}))
                first = site.send()
                assert bytes_of(first) in (b"x" * 101, b"x" * 500, b"x" * 9000)
                again = site.send()
                assert (again.status_code, problem(again)) == (410, "response-not-stored")
                assert again.json()["original_status"] == 201
                assert again.headers["Location"] == first.headers["Location"]
                assert "Retry-After" not in again.headers
                assert (handler.entered, rows()) == (1, 1)
                assert IdempotencyKey.objects.get().response_body is None

    def test_at_the_limit_it_is_kept(self, site):
        site.add(function(acts(lambda request, row: HttpResponse(b"x" * 100)), {"max_response_bytes": 100}))
        first = site.send()
        assert_replays(site.send(), first)

    def test_over_the_default_of_a_mebibyte(self, site):
        site.add(function(acts(lambda request, row: HttpResponse(b"x" * (1024 * 1024 + 1))), {}))
        site.send()
        assert problem(site.send()) == "response-not-stored"

    def test_a_limit_of_zero_keeps_no_body_at_all(self, site):
        handler = Handling(answers(201), answers(204, body=False))
        site.add(function(handler, {"max_response_bytes": 0}))
        assert site.send().status_code == 201
        assert problem(site.send()) == "response-not-stored"
        first = site.send("another-key")
        assert_replays(site.send("another-key"), first)
        assert not any(stored_response(record).body for record in IdempotencyKey.objects.all())

    def test_a_key_of_another_intent_is_told_so_first(self, site):
        site.add(function(Handling(answers()), {"max_response_bytes": 0}))
        site.send()
        assert problem(site.send(body={"other": 1})) == "key-reused"


class TestCodecs:
    SECRET = b"4111 1111 1111 1111"

    def answer(self, call):
        return HttpResponse(self.SECRET + str(effect().pk).encode(), content_type="text/plain")

    def test_encrypted_bodies_are_not_in_the_table(self, site):
        def turn(body):
            return bytes(byte ^ 0x5A for byte in body)

        site.add(viewset(Handling(self.answer), {"body_codec": BodyCodec(turn, turn)}))
        first = site.send()
        assert first.content.startswith(self.SECRET)
        assert self.SECRET not in stored_response().body
        assert_replays(site.send(), first)

    def test_a_compact_form_is_rendered_again(self, site):
        def pack(body):
            return str(json.loads(body)["transfer"]).encode()

        def unpack(stored):
            return json.dumps({"transfer": stored.decode()}).encode()

        site.add(function(Handling(answers()), {"body_codec": BodyCodec(pack, unpack)}))
        first = site.send()
        assert stored_response().body == first.json()["transfer"].encode()
        assert_replays(site.send(), first)

    def test_the_limit_is_of_the_body_and_not_of_its_stored_form(self, site):
        codec = BodyCodec(zlib.compress, zlib.decompress)
        handler = acts(lambda request, row: HttpResponse(b"x" * 200))
        site.add(function(handler, {"body_codec": codec, "max_response_bytes": 100}))
        site.send()
        assert problem(site.send()) == "response-not-stored"

    def test_what_cannot_be_unpacked_any_more_is_not_run_again(self, site, caplog):
        def lost(stored):
            raise ValueError(f"no key for {stored!r}")

        handler = Handling(answers())
        site.add(function(handler, {"body_codec": BodyCodec(zlib.compress, lost)}))
        site.send()
        assert problem(site.send()) == "response-not-stored"
        assert handler.entered == 1

    def test_what_cannot_be_packed_has_no_effect(self, site):
        def fails(body):
            raise ValueError("no key")

        site.add(function(Handling(answers()), {"body_codec": BodyCodec(fails, bytes)}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)

    def test_what_is_not_packed_into_bytes_has_no_effect(self, site):
        """The database would take text for bytes, and read backslashes in it."""
        site.add(function(Handling(answers()), {"body_codec": BodyCodec(lambda body: "text", bytes)}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)

    def test_what_is_not_unpacked_into_bytes_is_not_sent(self, site):
        handler = Handling(answers())
        site.add(function(handler, {"body_codec": BodyCodec(zlib.compress, lambda stored: "text")}))
        site.send()
        assert problem(site.send()) == "response-not-stored"
        assert handler.entered == 1


GIVEN = {
    "Location": "/things/7/",
    "ETag": '"v1"',
    "Link": "</next>; rel=next",
    "X-Balance": "58",
    "Content-Language": "de",
    "Cache-Control": "private",
    "Retry-After": "5",
}
OF_THE_EXCHANGE = {
    "Set-Cookie": "a=b",
    "Date": "Thu, 01 Jan 1970 00:00:00 GMT",
    "Connection": "close",
    "Transfer-Encoding": "identity",
    "X-Request-ID": "r-1",
    "Server": "s",
    "X-RateLimit-Remaining": "4",
    "RateLimit": "limit=5",
    "Access-Control-Allow-Origin": "https://a.example",
}


class TestHeaders:
    @every_framework
    def test_headers_of_the_result_are_replayed_and_those_of_the_exchange_are_not(self, site, way):
        handler = Handling(answers(201, GIVEN | OF_THE_EXCHANGE))
        site.add(way(handler, {}))
        first, again = site.send(), site.send()
        assert OF_THE_EXCHANGE.items() <= dict(first.items()).items()
        assert GIVEN.items() <= dict(again.items()).items()
        assert not OF_THE_EXCHANGE.keys() & dict(again.items()).keys()

    def test_a_cookie_is_not_handed_out_again(self, site):
        def handle(call):
            response = HttpResponse(str(effect().pk))
            response.set_cookie("session", "of the first caller")
            return response

        site.add(function(Handling(handle), {}))
        assert "session" in site.send().cookies
        again = site.send()
        assert again.headers[REPLAYED] == "true"
        assert not again.cookies
        assert "of the first caller" not in str(stored_response().headers)

    def test_a_policy_can_name_them(self, site):
        handler = Handling(answers(201, GIVEN))
        site.add(function(handler, {"replay_headers": ("location",)}))
        first, again = site.send(), site.send()
        assert again.headers["Location"] == "/things/7/"
        assert again.headers["Content-Type"] == first.headers["Content-Type"]
        assert not {"ETag", "Link", "X-Balance"} & dict(again.items()).keys()

    def test_the_header_of_the_key_has_a_name_of_the_projects_choice(self, site, settings):
        settings.IDEMPOTENCY = {"HEADER": "X-Key"}
        site.add(function(Handling(answers()), {}))
        first, again = (site.send(key=None, headers={"X-Key": "k"}) for _ in range(2))
        assert_replays(again, first)
        assert "X-Key" in site.send(key=None).json()["detail"]
        assert "X-Key" in site.send(key=None, headers={"X-Key": ""}).json()["detail"]


class TestCompression:
    TEXT = "compressible " * 100

    def decoded(self, response):
        raw = bytes_of(response)
        return (gzip.decompress(raw) if response.headers.get("Content-Encoding") == "gzip" else raw).decode()

    def text(self, call):
        return HttpResponse(f"{effect().pk} {self.TEXT}")

    def test_outside(self, site, settings):
        settings.MIDDLEWARE = ["django.middleware.gzip.GZipMiddleware", *settings.MIDDLEWARE]
        handler = Handling(self.text)
        site.add(function(handler, {}))
        for key in ("gzip", ""):
            first = site.send(key + "-first", headers={"Accept-Encoding": key})
            for then in ("gzip", "", "br, *;q=0.1"):
                again = site.send(key + "-first", headers={"Accept-Encoding": then})
                assert self.decoded(first) == self.decoded(again), (key, then)
                assert ("Content-Encoding" in again.headers) == (then == "gzip"), (key, then)
                assert "Accept-Encoding" in again.headers["Vary"]
        assert handler.entered == 2

    @every_framework
    @pytest.mark.parametrize("terms", [{}, {"replay_headers": ("location",)}], ids=["all headers", "named headers"])
    def test_inside(self, site, way, terms):
        handler = Handling(lambda call: gzip_page(lambda request: self.text(call))(call.django_request))
        site.add(way(handler, terms))
        first = site.send(headers={"Accept-Encoding": "gzip"})
        for then in ("gzip", "", "identity", "gzip;q=0"):
            again = site.send(headers={"Accept-Encoding": then})
            assert self.decoded(first) == self.decoded(again), then
            assert ("Content-Encoding" in again.headers) == (then == "gzip"), then
        assert handler.entered == 1

    def test_what_only_claims_to_be_compressed_is_sent_as_it_is(self, site):
        handler = acts(lambda request, row: HttpResponse(b"plain", headers={"Content-Encoding": "gzip"}))
        site.add(function(handler, {}))
        first, again = site.send(), site.send()
        assert (again.status_code, again.content) == (first.status_code, first.content)


def test_a_retry_is_never_answered_as_not_modified(site, settings):
    settings.MIDDLEWARE = ["django.middleware.http.ConditionalGetMiddleware", *settings.MIDDLEWARE]
    site.add(viewset(Handling(answers(200, {"ETag": '"v1"'})), {}))
    first = site.send()
    again = site.send(headers={"If-None-Match": '"v1"'})
    assert (again.status_code, again.content) == (200, first.content)


@every_framework
def test_a_replayed_redirect_can_be_followed_by_a_test(site, way):
    site.add(way(Handling(lambda call: HttpResponseRedirect("/thanks/")), {}))
    site.urlpatterns.append(path("thanks/", lambda request: HttpResponse("thanks")))
    site.send()
    again = site.client("ann").post("/things/", BODY, "application/json", headers={KEY: "a-key"}, follow=True)
    assert again.redirect_chain == [("/thanks/", 302)]


class TestReferences:
    """What a customer reads out to support is the id of a record."""

    def test_a_refusal_names_the_record_in_its_way(self, site):
        site.add(function(Handling(answers()), {"max_response_bytes": 1}))
        site.send()
        (record,) = IdempotencyKey.objects.all()
        other_content, not_stored, no_key = site.send(body={"amount": "9"}), site.send(), site.send(key=None)
        assert [problem(each) for each in (other_content, not_stored, no_key)] == [
            "key-reused", "response-not-stored", "missing-key",
        ]  # fmt: skip
        assert other_content.json()["instance"] == not_stored.json()["instance"] == f"urn:uuid:{record.pk}"
        assert "instance" not in no_key.json()

    def test_a_refusal_after_the_view_has_run_names_the_record_that_a_retry_will_make(self, site):
        if connection.vendor != "postgresql":
            pytest.skip("the other databases undo a failed statement alone")

        def break_off(call):
            with suppress(DataError), connection.cursor() as cursor:
                effect()
                cursor.execute("SELECT 1/0")
            return HttpResponse("done")

        site.add(function(Handling(break_off, answers()), {}))
        refused = site.send()
        assert (problem(refused), rows()) == ("broken-transaction", 0)
        site.send()
        (record,) = IdempotencyKey.objects.all()
        assert refused.json()["instance"] == f"urn:uuid:{record.pk}"


@every_framework
def test_a_replay_has_the_class_that_a_middleware_may_look_for(site, way, case):
    makers = (JsonResponse, HttpResponseRedirect, HttpResponsePermanentRedirect, HttpResponse)
    for cls, content in zip(makers, ({}, "/paid/", "/paid/", "{}"), strict=True):
        with case(cls.__name__):
            site.add(way(Handling(lambda call, cls=cls, content=content: cls(content)), {}))
            first, again = site.send(), site.send()
            assert_replays(again, first)
            assert type(again) is cls


def test_a_replay_parses_its_body_only_when_its_data_is_read(site):
    data = {"text": "x" * 1_000_000}
    site.add(viewset(Handling(acts(lambda *_: Response(data))), {}))
    body = site.send().content
    with mock.patch("json.loads", wraps=json.loads) as loads:
        replay = site.send()
        assert (replay.content, replay[REPLAYED]) == (body, "true")
        assert loads.call_args_list.count(mock.call(body)) == 0
        assert replay.data == data
        assert replay.data["text"]
        assert loads.call_args_list.count(mock.call(body)) == 1


def test_a_view_may_replace_the_headers_of_its_response_by_a_dict(site):
    def export(call):
        response = HttpResponse("a,b")
        response.headers = {"Content-Type": "text/csv"}
        return response

    site.add(function(export, {}))
    assert [(each.text, each["Content-Type"]) for each in (site.send(), site.send())] == [("a,b", "text/csv")] * 2
