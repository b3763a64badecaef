"""What becomes of a request's body: who reads it when, what the view finds of it, and what counts of it."""

import codecs
import csv
import gzip
import io
from contextlib import closing
from copy import copy
from unittest.mock import patch
from urllib.parse import urlencode

import pytest
from django.core.files.uploadhandler import FileUploadHandler, StopUpload
from django.core.handlers.wsgi import LimitedStream
from django.http import RawPostDataException, UnreadablePostError
from django.test import RequestFactory
from django.test.client import BOUNDARY, MULTIPART_CONTENT, encode_multipart
from django.views.decorators.csrf import csrf_protect
from rest_framework.authentication import BaseAuthentication, CSRFCheck
from rest_framework.parsers import BaseParser
from rest_framework.permissions import BasePermission, IsAuthenticated
from rest_framework.response import Response
from rest_framework.viewsets import ViewSet

from django_idempotency import FingerprintRules
from django_idempotency.core.canonical import canonicalize
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http.bodies.reading import read_body
from django_idempotency.keys import from_body, from_form, from_header
from tests.acceptance.scenarios.shared_checks import Untouched, send_slowly_as_stranger
from tests.acceptance.scenarios.site import KEY, REPLAYED, Handling, assert_replays, problem, records
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import Reply, api_class, every_framework, function, viewset
from tests.support.sending.multipart import multipart

pytestmark = pytest.mark.usefixtures("committed")

PAGE = ("page", "page.txt", "text/plain", b"a page")


def upload_as_stranger(site):
    """Return the response, and the stream, whose position shows how much was read."""
    upload = io.BytesIO(b"x" * 1000)
    sent = {"headers": {KEY: "a-key"}, "wsgi.input": upload}
    return site.client(None).generic("POST", "/things/", upload.getvalue(), **sent), upload


@pytest.mark.wide
class TestWhoReadsIt:
    def test_nobody_for_a_caller_who_is_not_let_in(self, site, in_atomic_requests):
        in_atomic_requests()
        site.add(viewset(Handling(answers()), {}, permission_classes=[IsAuthenticated]))
        sent = {"headers": {KEY: "a-key"}, "wsgi.input": Untouched()}
        response = site.client(None).generic("POST", "/things/", b"{}", content_type="application/json", **sent)
        assert response.status_code == 401

    def test_a_caller_who_is_not_let_in_gets_no_database_connection(self, site):
        site.add(viewset(Handling(answers()), {}, permission_classes=[IsAuthenticated]))
        assert send_slowly_as_stranger(site).status_code == 401

    def test_nobody_for_a_stranger_whom_a_plain_view_would_refuse_by_itself(self, site):
        site.add(function(Handling(answers()), {}))
        assert problem(send_slowly_as_stranger(site)) == "anonymous-scope"

    def test_a_middleware_only_as_far_as_it_wants_after_a_refusal(self, site):
        site.add(function(Handling(answers()), {}))
        response, upload = upload_as_stranger(site)
        assert problem(response) == "anonymous-scope"
        assert (response.wsgi_request.read(3), upload.tell()) == (b"xxx", 3)

    def test_an_exception_handler_reads_only_as_far_as_it_wants_after_a_refusal(self, site):
        def handle_exception(self, error):
            return Response(self.request.read(3).decode(), status=401)

        members = {"permission_classes": [IsAuthenticated], "handle_exception": handle_exception}
        site.add(viewset(Handling(answers()), {}, **members))
        response, upload = upload_as_stranger(site)
        assert (response.json(), upload.tell()) == ("xxx", 3)

    def test_code_that_words_a_refusal_of_the_key_reads_only_as_far_as_it_wants(self, site):
        def refuse(self, error):
            return Response(self.request.read(3).decode(), status=403)

        site.add(viewset(Handling(answers()), {}, permission_classes=[], get_idempotency_error_response=refuse))
        response, upload = upload_as_stranger(site)
        assert (response.json(), upload.tell()) == ("xxx", 3)

    @every_framework
    def test_the_view_as_a_whole_whatever_it_is(self, site, way):
        """As a proxy to a storage does."""
        handler = Handling(lambda call: Reply(201, len(call.django_request.read())))
        view = way(handler, {})
        view.csrf_exempt = True
        site.add(view)
        large = multipart(files=[(*PAGE[:3], b"x" * 3 * 1024 * 1024)])
        for number, (body, content_type) in enumerate([multipart([("a", "1")], [PAGE]), large]):
            response = site.send(str(number), body, content_type=content_type)
            assert response.json() == len(body)

    @pytest.mark.parametrize("size", [5, 2048], ids=["a part", "more than there is"])
    def test_the_view_gets_the_rest_if_code_in_front_has_read_the_beginning(self, site, size):
        def check_type(view, request):
            view.head = request.stream.read(size)

        def store(call):
            return Reply(201, (call.request.parser_context["view"].head + call.request.stream.read()).decode())

        site.add(viewset(store, {}, check_permissions=check_type, parser_classes=[]))
        first, again = (site.send(body=b"%PDF-1.7", content_type="application/pdf") for _ in range(2))
        assert (first.json(), again.headers[REPLAYED]) == ("%PDF-1.7", "true")
        assert problem(site.send(body=b"%PNG-1.7", content_type="application/pdf")) == "key-reused"

    @pytest.mark.wide
    def test_the_view_through_what_it_has_wrapped_around_the_stream(self, site):
        """Also after a permission has read the beginning."""

        def initialize_request(view, request):
            request._stream = gzip.GzipFile(fileobj=request._stream)
            return ViewSet.initialize_request(view, request)

        def check_permissions(view, request):
            assert request.stream.read(5) == b"xxxxx"

        members = {"initialize_request": initialize_request, "check_permissions": check_permissions}
        site.add(viewset(lambda call: Reply(201, len(call.request.stream.read())), {}, **members))
        upload = {"content_type": "text/csv", "headers": {"Content-Encoding": "gzip"}}
        assert site.send(body=gzip.compress(b"x" * 100_005), **upload).json() == 100_000
        assert problem(site.send(body=gzip.compress(b"x" * 100_004 + b"y"), **upload)) == "key-reused"

    @pytest.mark.wide
    def test_the_view_after_a_permission_has_put_the_bytes_back(self, site):
        def check_permissions(view, request):
            request._request._stream = io.BytesIO(request._request._stream.read())
            assert request.data == {"amount": 1}

        site.add(viewset(lambda call: Reply(201, call.request.data), {}, check_permissions=check_permissions))
        first, again = (site.send(body={"amount": 1}) for _ in range(2))
        assert (first.json(), again.headers[REPLAYED]) == ({"amount": 1}, "true")

    def test_nobody_after_a_parser_has_closed_it_and_the_error_says_so(self, site):
        def parse_and_close(view, request):
            with closing(request.stream) as stream:
                stream.read()

        site.add(viewset(Handling(answers()), {}, check_permissions=parse_and_close))
        assert "a parser that closes its stream" in str(site.send(body=b"<a/>", content_type="text/xml").exc_info[1])

    def test_the_client_is_not_blamed_for_a_disk_without_room(self, site, settings):
        settings.FILE_UPLOAD_MAX_MEMORY_SIZE, settings.FILE_UPLOAD_TEMP_DIR = 1, "/no/such/folder"
        site.add(viewset(Handling(answers()), {}, check_permissions=lambda view, request: request.body))
        assert site.send().status_code == 500

    @pytest.mark.full
    def test_the_view_after_a_lazy_authentication_that_only_the_comparison_needs(self, site):
        class Reads(BaseAuthentication):
            def authenticate(self, request):
                request.POST.get("access_token")

        lazy = {"authentication_classes": [Reads], "perform_authentication": lambda view, request: None}
        handler = Handling(lambda call: Reply(201, len(call.request.stream.read())))
        site.add(viewset(handler, {"scope": lambda request: "a device"}, permission_classes=[], **lazy))
        body, content_type = multipart([("a", "1")], [PAGE])
        first, again = (site.send(body=body, content_type=content_type) for _ in range(2))
        assert first.json() == len(body)
        assert_replays(again, first)

    def test_the_view_after_an_override_of_the_fingerprint_has_begun_a_lazy_parser(self, site):
        class Lazy(BaseParser):
            media_type = "text/csv"

            def parse(self, stream, *args, **kwargs):
                return csv.DictReader(codecs.iterdecode(stream, "utf-8"))

        def compare(view, request, policy):
            content = IdempotencyMixin.get_idempotency_fingerprint(view, request, policy)
            assert request.data.fieldnames == ["amount"]
            return content

        handler = Handling(lambda call: Reply(201, [row["amount"] for row in call.data]))
        site.add(viewset(handler, {}, parser_classes=[Lazy], get_idempotency_fingerprint=compare))
        first, again = (site.send(body=b"amount\n1\n2\n", content_type="text/csv") for _ in range(2))
        assert first.json() == ["1", "2"]
        assert_replays(again, first)

    def test_the_view_after_a_permission_class(self, site):
        class Reads(BasePermission):
            def has_permission(self, request, view):
                return bool(request.data)

        site.add(
            viewset(Handling(lambda call: Reply(201, len(call.request.stream.read()))), {}, permission_classes=[Reads])
        )
        body, content_type = multipart([("a", "1")], [PAGE])
        assert site.send(body=body, content_type=content_type).json() == len(body)

    @every_framework
    def test_nobody_where_the_connection_broke_quietly(self, site, way):
        """Some servers end the stream early and say nothing. Half an upload must not be sealed as the whole."""
        handler = Handling(answers())
        site.add(way(handler, {}))
        sent = {"headers": {KEY: "a-key"}, "wsgi.input": io.BytesIO(b"1;10")}
        response = site.client("ann").generic("POST", "/things/", b"1;1000", content_type="text/csv", **sent)
        assert (problem(response), handler.entered, records()) == ("malformed-body", 0, 0)

    @pytest.mark.parametrize("reader", ["check_permissions", "get_idempotency_policy", "get_idempotency_key"])
    def test_code_in_front_of_the_view_gets_no_incomplete_body(self, site, reader):
        """It could find no key in it, and let the view run without protection."""

        def read(view, *args):
            view.request.stream.read()

        handler = Handling(answers())
        site.add(viewset(handler, {}, **{reader: read}))
        sent = {"headers": {KEY: "a-key"}, "wsgi.input": io.BytesIO(b"1;10")}
        response = site.client("ann").generic("POST", "/things/", b"1;1000", content_type="text/csv", **sent)
        assert (response.status_code, handler.entered) == (400, 0)

    def test_the_client_is_not_blamed_if_a_permission_reads_the_body_twice(self, site):
        def read_twice(view, request):
            assert request.read(1) + request.body

        site.add(viewset(Handling(answers()), {"required": False}, check_permissions=read_twice))
        assert site.send(None).exc_info[0] is RawPostDataException

    def test_the_client_is_not_blamed_if_a_copy_of_a_request_without_a_key_has_read_the_body(self, site):
        def read_copy(view, request):
            request._request._stream = LimitedStream(request._request._stream, 10**6)  # a limit, and not the length
            assert copy(request._request).body

        site.add(viewset(lambda call: Reply(201, {}), {"required": False}, check_permissions=read_copy))
        assert site.send(None).status_code == 201

    def test_a_view_whose_keys_are_only_observed_gets_no_incomplete_body(self, site, settings):
        settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
        handler = Handling(answers())
        site.add(function(handler, {"key": from_body("id")}))
        sent = {"wsgi.input": io.BytesIO(b"id=7")}
        response = site.client("ann").patch("/things/", b"id=7&amount=5", "application/x-www-form-urlencoded", **sent)
        assert (response.exc_info[0], handler.entered) == (UnreadablePostError, 0), "it would find an empty body"

    def test_half_a_document_does_not_count_as_one_without_a_key(self, site):
        handler = Handling(answers())
        site.add(function(handler, {"key": from_body("id"), "required": False}))
        sent = {"wsgi.input": io.BytesIO(b'{"id"')}
        response = site.client("ann").generic("POST", "/things/", b'{"id": 7}', "application/json", **sent)
        assert (problem(response), handler.entered) == ("malformed-body", 0)


class Reset(io.RawIOBase):
    """A body whose server raises an error when the client has gone."""

    def read(self, *size):
        raise ConnectionResetError


@pytest.mark.wide
class TestBrokenOffDuringTheCsrfCheck:
    """Django swallows the error of that read. The next one would find nothing, or blame the server."""

    @staticmethod
    def send(site, stream, policy, content_type="application/json", **members):
        def check_csrf(view, request):  # as SessionAuthentication does
            assert CSRFCheck(Response).process_view(request, None, (), {}) is None

        site.add(viewset(lambda call: Reply(201, call.data), policy, check_permissions=check_csrf, **members))
        client, token = site.client("ann"), "a" * 32
        client.handler.enforce_csrf_checks, client.cookies["csrftoken"] = True, token
        sent = {"headers": {"X-CSRFToken": token}, "wsgi.input": stream}
        return client.generic("POST", "/things/", b'{"id": 7}', content_type, **sent)

    @pytest.mark.parametrize("make_stream", [io.BytesIO, Reset], ids=["quietly", "with an error"])
    def test_a_body_with_the_key_is_refused(self, site, make_stream):
        assert problem(self.send(site, make_stream(), {"key": from_body("id")})) == "malformed-body"

    def test_an_incomplete_body_that_was_kept_until_the_policy_was_known_is_refused(self, site):
        """The view would get an empty form."""
        form = "multipart/form-data; boundary=b"
        response = self.send(site, io.BytesIO(), {}, form, get_idempotency_policy=lambda view: None)
        assert (response.status_code, response.json()) == (400, {"detail": "The body is incomplete."})

    def test_an_incomplete_body_that_code_in_front_reads_again_is_refused(self, site):
        response = self.send(site, io.BytesIO(), {}, get_idempotency_policy=lambda view: view.request.body)
        assert (response.status_code, response.json()) == (400, {"detail": "The body is incomplete."})


class ResetOnce(io.BytesIO):
    """As gunicorn, which raises an error when the client has gone, and then returns what it has received before."""

    has_raised = False

    def read(self, *size):
        if not self.has_raised:
            self.has_raised = True
            raise ConnectionResetError
        return super().read(*size)


@pytest.mark.wide
class TestBrokenOffInFrontOfAPlainView:
    """The CSRF check has read the form. If a part of it ran as a request without a key, the retry would act again."""

    @staticmethod
    def send(site, policy, kind, make_stream, **headers):
        handler = Handling(answers())
        site.add(csrf_protect(function(handler, {"required": False, **policy})))
        client, token = site.client("ann"), "a" * 32
        client.handler.enforce_csrf_checks, client.cookies["csrftoken"] = True, token
        fields = {"note": "n" * 400, "_idempotency_key": "k" * 32}
        body = encode_multipart(BOUNDARY, fields) if kind == MULTIPART_CONTENT else urlencode(fields).encode()
        sent = {"headers": {"X-CSRFToken": token, **headers}, "wsgi.input": make_stream(body[:300])}
        return problem(client.generic("POST", "/things/", body, kind, **sent)), handler.entered

    @pytest.mark.parametrize("kind", [MULTIPART_CONTENT, "application/x-www-form-urlencoded"])
    def test_the_key_may_be_in_the_part_that_is_missing(self, site, kind):
        assert self.send(site, {"key": from_form}, kind, io.BytesIO) == ("malformed-body", 0)

    @pytest.mark.parametrize("policy", [{}, {"key": from_form}], ids=["key in the header", "key in the form"])
    def test_what_is_left_after_a_reset_is_not_taken_for_the_rest(self, site, policy):
        key = {"Idempotency-Key": "k" * 32}
        assert self.send(site, policy, MULTIPART_CONTENT, ResetOnce, **key) == ("malformed-body", 0)

    @pytest.mark.parametrize(
        ("kind", "headers"),
        [("application/x-www-form-urlencoded", {"Content-Encoding": "gzip"}), ("application/pgp-encrypted", {})],
        ids=["unpacked", "decrypted"],
    )
    def test_a_body_that_a_middleware_has_made_shorter_has_not_broken_off(self, site, kind, headers):
        view = function(Handling(answers()), {"key": from_form, "required": False})

        def unpack(request):
            request._stream = io.BytesIO(b"note=n")
            return request.body and view(request)

        site.add(unpack)
        assert site.client("ann").generic("POST", "/things/", bytes(40), kind, headers=headers).status_code == 201

    @pytest.mark.parametrize(("size", "has_rest"), [(100_000, False), (2_000_000, True)], ids=["small", "large"])
    def test_an_upload_that_the_project_has_stopped_has_not_broken_off(self, site, size, has_rest):
        class Quota(FileUploadHandler):
            def new_file(self, *args):
                raise StopUpload(connection_reset=True)

        view = function(Handling(answers()), {"key": from_form, "required": False})

        def parse_first(request):
            request.upload_handlers = [Quota()]
            return request.POST and view(request)

        site.add(parse_first)
        response = site.client("ann").post("/things/", {"note": "n", "file": io.BytesIO(bytes(size))})
        assert (response.status_code, bool(response.wsgi_request.read())) == (201, has_rest)


def test_an_unreadable_body_is_answered_as_without_a_key(site):
    def handle_exception(view, error):
        response = super(type(view), view).handle_exception(error)
        response.data = {"code": type(error).__name__}
        return response

    handler = Handling(lambda call: Reply(201, call.data))
    site.add(viewset(handler, {"required": False}, handle_exception=handle_exception))
    for body, content_type, code in [
        (b'{"a": 1', "application/json", "ParseError"),
        (b"<a/>", "application/xml", "UnsupportedMediaType"),
        (b"garbage", "multipart/form-data", "ParseError"),
    ]:
        without, keyed = (site.send(key, body, content_type=content_type) for key in (None, "a-key"))
        assert keyed.json() == {"code": code}
        assert (keyed.status_code, keyed.content) == (without.status_code, without.content)
    assert records() == 0


def _json(raw, content_type="application/json", **headers):
    return {"body": raw, "content_type": content_type, "headers": headers}


def _file(content_type):
    body, multipart_type = multipart(files=[("page", "page.txt", content_type, b"+ADE-")])
    return {"body": body, "content_type": multipart_type}


FORM = "application/x-www-form-urlencoded"


class TestWhatCounts:
    @pytest.mark.parametrize(
        ("one", "other"),
        [
            pytest.param(
                _json(b'{"n": "+ADE-"}'), _json(b'{"n": "+ADE-"}', "application/json; charset=utf-7"), id="charset"
            ),
            pytest.param(_json(b'{"n": null}'), _json(b'{"n": null}', "application/merge-patch+json"), id="kind"),
            pytest.param(
                _json(b"1", "text/csv"), _json(b"1", "text/csv", **{"Content-Range": "bytes 1-1/2"}), id="range"
            ),
            pytest.param(
                _json(b"", **{"Upload-Metadata": "filename YQ=="}),
                _json(b"", **{"Upload-Metadata": "filename Yg=="}),
                id="the file that will be sent",
            ),
            pytest.param(
                _json(b"n=1", FORM, **{"HX-Prompt": "5"}),
                _json(b"n=1", FORM, **{"HX-Prompt": "7"}),
                id="what somebody has entered",
            ),
            pytest.param(
                _json(b"n=1", FORM, **{"HX-Source": "button#approve"}),
                _json(b"n=1", FORM, **{"HX-Source": "button#reject"}),
                id="what somebody has clicked",
            ),
            pytest.param(
                _json(b"n=1", FORM, **{"X-Up-Validate": "n"}), _json(b"n=1", FORM), id="a form that is only validated"
            ),
            pytest.param(_file("text/plain"), _file("text/plain; charset=utf-7"), id="charset of a file"),
            pytest.param(_json(b"n=\xe9", FORM), _json(b"n=%E9", FORM), id="raw and escaped"),
            pytest.param(_json(b"credit +5", FORM), _json(b"credit  5", FORM), id="a text that curl calls a form"),
        ],
    )
    def test_what_gives_the_same_bytes_another_meaning(self, site, one, other):
        site.add(viewset(Handling(answers()), {}))
        first = site.send(**one)
        assert problem(site.send(**other)) == "key-reused"
        assert_replays(site.send(**one), first)

    def test_a_handler_that_initial_chose(self, site):
        def initial(view, request, *args, **kwargs):
            super(type(view), view).initial(request, *args, **kwargs)
            if "X-Undo" in request.headers:
                view.post = view.delete

        site.add(api_class(Handling(answers()), {}, initial=initial))
        assert site.send().status_code == 201
        assert problem(site.send(headers={"X-Undo": "yes"})) == "key-reused"

    @every_framework
    def test_a_method_that_the_view_takes_from_a_header(self, site, way):
        site.add(way(Handling(answers()), {}))
        assert site.send().status_code == 201
        assert problem(site.send(headers={"X-HTTP-Method-Override": "DELETE"})) == "key-reused"


def test_a_document_is_parsed_once_for_each_request(site):
    site.add(viewset(Handling(answers()), {}))
    with patch("django_idempotency.core.fingerprint.canonicalize", wraps=canonicalize) as parse:
        first = site.send()
        assert parse.call_count == 1
        assert_replays(site.send(), first)
        assert parse.call_count == 2


def test_a_key_in_another_place_does_not_bring_back_the_body_that_a_middleware_has_replaced(site):
    view = viewset(Handling(lambda call: Reply(201, call.request.stream.read().decode())), {"key": from_header(KEY)})

    def cleaning(request):
        request._body = request.body.replace(b"<script>", b"")
        return view(request)

    site.add(cleaning)
    assert site.send(body=b"<script>text", content_type="text/plain").json() == "text"


@pytest.mark.parametrize(("included", "name"), [("größe", "größe"), ("items.sku", "items[0][sku]")])
def test_a_field_that_is_included_counts_however_a_form_spells_it(site, included, name):
    site.add(viewset(Handling(answers()), {"fingerprint": FingerprintRules(include=[included])}))

    def send(value, note):
        body = urlencode({name: value, "items[0][note]": note}).encode()
        return site.send(body=body, content_type="application/x-www-form-urlencoded")

    first = send(1, "first")
    assert_replays(send(1, "again"), first)
    assert problem(send(2, "first")) == "key-reused"


def test_a_body_without_a_length_stays_in_the_stream_of_the_server():
    """HTTP/2 needs neither a length nor chunks."""
    request = RequestFactory().generic("POST", "/", **{"wsgi.input": io.BytesIO(b"a page")})
    read_body(request)
    assert request.META["wsgi.input"].read() == b"a page"
