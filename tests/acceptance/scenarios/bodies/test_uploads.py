"""Bodies that are not JSON: forms, files, large ones, and those that somebody read before us."""

import codecs
import csv
import hashlib
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import quote

import pytest
from django.core.files.uploadedfile import TemporaryUploadedFile
from django.core.files.uploadhandler import TemporaryFileUploadHandler
from django.db import connection
from rest_framework.parsers import BaseParser, FileUploadParser, JSONParser
from rest_framework.permissions import BasePermission

from tests.acceptance.scenarios.site import BODY, Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import Reply, every_framework, function, viewset
from tests.support.sending.multipart import multipart

pytestmark = pytest.mark.usefixtures("committed")

FORM = "application/x-www-form-urlencoded"
PDF = "application/pdf"


class Remembered(TemporaryFileUploadHandler):
    """Nobody closes the file of a raw upload: the REST framework tells Django of those in forms only."""

    files: ClassVar[list[Any]] = []

    def new_file(self, *args, **kwargs):
        super().new_file(*args, **kwargs)
        self.files.append(self.file)

    @classmethod
    def close_all(cls):
        while cls.files:
            cls.files.pop().close()


def digests(call):
    """What the view can read of each file, as it finds it."""
    effect()
    return Reply(
        201,
        {
            "fields": sorted(name for name, value in call.data.items() if isinstance(value, str)),
            "files": [
                [name, upload.name, upload.size, hashlib.sha256(upload.read()).hexdigest()]
                for name, uploads in call.files.lists()
                for upload in uploads
            ],
        },
    )


def send(site, fields=(), files=(), key="a-key", boundary=None, **options):
    body, content_type = multipart(fields, files, boundary)
    return site.send(key, body, content_type=content_type, **options)


class TestFiles:
    GIVEN = ("document", "terms.pdf", PDF, b"%PDF-1.7 \x00\xff terms")

    @every_framework
    def test_a_retry_has_a_boundary_of_its_own(self, site, way):
        handler = Handling(digests)
        site.add(way(handler, {}))
        first = send(site, [("kind", "contract")], [self.GIVEN])
        assert first.json() == {
            "fields": ["kind"],
            "files": [["document", "terms.pdf", len(self.GIVEN[3]), hashlib.sha256(self.GIVEN[3]).hexdigest()]],
        }
        assert_replays(send(site, [("kind", "contract")], [self.GIVEN]), first)
        assert (handler.entered, rows()) == (1, 1)

    OTHERS: ClassVar[dict[str, Any]] = {
        "a byte more": ([("kind", "contract")], [(*GIVEN[:3], GIVEN[3] + b"\x00")]),
        "a byte changed": ([("kind", "contract")], [(*GIVEN[:3], GIVEN[3][:-1] + b"T")]),
        "another name": ([("kind", "contract")], [(GIVEN[0], "other.pdf", *GIVEN[2:])]),
        "another field": ([("kind", "contract")], [("annex", *GIVEN[1:])]),
        "another type": ([("kind", "contract")], [(*GIVEN[:2], "text/plain", GIVEN[3])]),
        "twice": ([("kind", "contract")], [GIVEN, GIVEN]),
        "no file": ([("kind", "contract")], []),
        "another value": ([("kind", "offer")], [GIVEN]),
        "no field": ([], [GIVEN]),
        "a field in place of the file": ([("kind", "contract"), ("document", "terms.pdf")], []),
    }

    @every_framework
    def test_another_upload_is_another_intent(self, site, way):
        handler = Handling(digests)
        site.add(way(handler, {}))
        first = send(site, [("kind", "contract")], [self.GIVEN])
        assert_replays(send(site, [("kind", "contract")], [self.GIVEN]), first)
        for name, (fields, files) in self.OTHERS.items():
            assert problem(send(site, fields, files)) == "key-reused", name
        assert handler.entered == 1

    @pytest.mark.parametrize(("way", "is_raw"), [(function, False), (viewset, True)], ids=["form", "raw"])
    def test_a_file_whose_hash_is_the_key_reaches_the_view(self, site, way, is_raw):
        def hash_file(request):
            return hashlib.sha256(request.FILES["file"].read()).hexdigest()

        def import_rows(call):
            return Reply(201, {"memo": effect(call.files["file"].read().decode()).memo})

        site.add(way(import_rows, {"key": hash_file}, **({"parser_classes": [FileUploadParser]} if is_raw else {})))
        body, content_type = (b"rows", "text/csv") if is_raw else multipart([], [("file", "a.csv", PDF, b"rows")])
        headers = {"Content-Disposition": "attachment; filename=a.csv"}
        first, again = (site.send(None, body, content_type=content_type, headers=headers) for _ in range(2))
        assert first.json() == {"memo": "rows"}
        assert_replays(again, first)

    def test_the_order_of_files_under_one_name_counts_and_that_of_names_does_not(self, site):
        one, two = (("pages", f"{n}.txt", "text/plain", str(n).encode()) for n in (1, 2))
        site.add(function(Handling(digests), {}))
        first = send(site, [("a", "1"), ("b", "2")], [one, two, self.GIVEN])
        assert_replays(send(site, [("b", "2"), ("a", "1")], [self.GIVEN, one, two]), first)
        assert problem(send(site, [("a", "1"), ("b", "2")], [two, one, self.GIVEN])) == "key-reused"

    @every_framework
    def test_a_file_too_large_for_memory_reaches_the_view(self, site, way):
        content = b"0123456789abcdef" * 256 * 1024  # 4 MiB: over FILE_UPLOAD_MAX_MEMORY_SIZE

        def handle(call):
            (upload,) = call.files.getlist("document")
            assert isinstance(upload, TemporaryUploadedFile)
            assert Path(upload.temporary_file_path()).read_bytes() == content
            return digests(call)

        handler = Handling(handle)
        site.add(way(handler, {}))
        large = ("document", "large.bin", "application/octet-stream", content)
        first = send(site, files=[large])
        assert first.json()["files"][0][2] == len(content)
        assert_replays(send(site, files=[large]), first)
        assert problem(send(site, files=[(*large[:3], content[:-1] + b"!")])) == "key-reused"
        assert handler.entered == 1

    def test_by_put_through_the_rest_framework(self, site):
        handler = Handling(digests)
        site.add(viewset(handler, {"methods": ("PUT",)}))
        first = send(site, [("a", "1")], [self.GIVEN], method="PUT")
        assert first.json()["files"][0][1] == "terms.pdf"
        assert_replays(send(site, [("a", "1")], [self.GIVEN], method="PUT"), first)
        assert problem(send(site, [("a", "2")], [self.GIVEN], method="PUT")) == "key-reused"

    def test_by_put_where_plain_django_parses_no_form(self, site):
        site.add(function(Handling(answers()), {"methods": ("PUT",)}))
        first = send(site, [("a", "1")], boundary="one", method="PUT")
        assert_replays(send(site, [("a", "1")], boundary="two", method="PUT"), first)
        assert problem(send(site, [("a", "2")], boundary="two", method="PUT")) == "key-reused"

    def test_a_raw_upload(self, site):
        """FileUploadParser takes the whole body for one file."""

        def handle(call):
            upload = call.request.data["file"]
            effect()
            return Reply(201, [upload.name, hashlib.sha256(upload.read()).hexdigest()])

        handler = Handling(handle)
        site.add(viewset(handler, {}, parser_classes=[FileUploadParser]))

        def upload(content, name="terms.pdf"):
            headers = {"Content-Disposition": f"attachment; filename={name}"}
            return site.send(body=content, content_type=PDF, headers=headers)

        first = upload(b"terms")
        assert first.json() == ["terms.pdf", hashlib.sha256(b"terms").hexdigest()]
        assert_replays(upload(b"terms"), first)
        assert problem(upload(b"terms!")) == "key-reused"
        assert problem(upload(b"terms", "other.pdf")) == "key-reused"

    def test_a_raw_upload_too_large_for_memory(self, site, settings):
        settings.FILE_UPLOAD_HANDLERS = [f"{__name__}.Remembered"]

        def handle(call):
            upload = call.request.data["file"]
            assert isinstance(upload, TemporaryUploadedFile)
            return Reply(201, [upload.size, str(effect().pk)])

        site.add(viewset(Handling(handle), {}, parser_classes=[FileUploadParser]))
        headers = {"Content-Disposition": "attachment; filename=large.bin"}
        first = site.send(body=b"x" * 4 * 1024 * 1024, content_type=PDF, headers=headers)
        assert first.json()[0] == 4 * 1024 * 1024
        assert_replays(site.send(body=b"x" * 4 * 1024 * 1024, content_type=PDF, headers=headers), first)
        assert problem(site.send(body=b"y" * 4 * 1024 * 1024, content_type=PDF, headers=headers)) == "key-reused"
        Remembered.close_all()

    @every_framework
    def test_an_empty_form_is_a_form(self, site, way):
        site.add(way(Handling(answers()), {}))
        first = send(site)
        assert first.status_code == 201
        assert_replays(send(site), first)


class TestOtherBodies:
    @every_framework
    def test_text_counts_byte_by_byte(self, site, way):
        members = {"parser_classes": [Anything]} if way is viewset else {}
        site.add(way(Handling(answers()), {}, **members))
        first = site.send(body=b"a\x00b", content_type="text/plain; charset=utf-8")
        assert_replays(site.send(body=b"a\x00b", content_type="text/plain"), first)
        assert problem(site.send(body=b"a\x00c", content_type="text/plain")) == "key-reused"
        assert problem(site.send(body=b"a\x00b", content_type="text/csv")) == "key-reused"

    def test_a_form_that_is_not_utf8_is_kept_apart(self, site):
        site.add(function(Handling(answers()), {}))
        first = site.send(body=b"name=%ff", content_type=FORM)
        assert first.status_code == 201
        assert_replays(site.send(body=b"name=%FF", content_type=FORM), first)
        assert problem(site.send(body=b"name=%fe", content_type=FORM)) == "key-reused"

    @every_framework
    def test_json_under_another_name(self, site, way):
        members = {"parser_classes": [Anything]} if way is viewset else {}
        site.add(way(Handling(answers()), {}, **members))
        first = site.send(body=b'{"a":1,"b":2}', content_type="application/merge-patch+json")
        assert_replays(site.send(body=b'{"b":2,"a":1}', content_type="application/merge-patch+json"), first)


class Anything(JSONParser):
    media_type = "*/*"

    def parse(self, stream, media_type=None, parser_context=None):
        return stream.read()


class TestLargeBodies:
    @pytest.mark.full
    @pytest.mark.parametrize("way", ["viewset", "function"])
    def test_an_upload_of_a_hundred_megabytes_needs_no_memory(self, way):
        """In a process of its own, whose peak can be measured: the stream is made as it is read."""
        if connection.vendor != "postgresql" or not Path("/proc/self/clear_refs").exists():
            pytest.skip("needs a database that another process reaches, and Linux's peak of memory")
        settings = connection.settings_dict
        user = quote(settings["USER"]) + (f":{quote(settings['PASSWORD'])}" if settings["PASSWORD"] else "")
        url = f"postgres://{user}@{settings['HOST']}:{settings['PORT'] or 5432}/{settings['NAME']}"
        run = subprocess.run(  # noqa: PLW1510 - its errors are shown below
            [sys.executable, "-m", "tests.acceptance.scenarios.upload_process", way],
            env={**os.environ, "DATABASE_URL": url},
            cwd=Path(__file__).parents[4],
            capture_output=True,
            text=True,
        )
        assert run.returncode == 0, run.stderr
        statuses, growth = run.stdout.split()
        assert statuses == "201,201,422"  # the upload, its replay, and one with another last byte
        assert int(growth) < 16 * 1024, f"{growth} KiB more than an upload of a kilobyte"


class InFront:
    """Middleware that has a look at the body, in ways that are good, bad, and worse."""

    looks = staticmethod(lambda request: None)

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        InFront.looks(request)
        return self.get_response(request)


KINDS = {
    "JSON": lambda n: (b'{"n": %d}' % n, "application/json"),
    "form": lambda n: (b"n=%d" % n, FORM),
    "multipart": lambda n: multipart([("n", str(n))]),
    "file": lambda n: multipart(files=[("n", "n.txt", "text/plain", b"%d" % n)]),
}


def assert_told_apart(site, make):
    """Two bodies of one kind are two requests, and one of them sent again is the same."""
    (one, one_type), (again, again_type), (two, two_type) = (make(n) for n in (1, 1, 2))
    first = site.send(body=one, content_type=one_type)
    assert first.status_code == 201
    assert_replays(site.send(body=again, content_type=again_type), first)
    assert problem(site.send(body=two, content_type=two_type)) == "key-reused"


@pytest.mark.wide
class TestReadBefore:
    @pytest.fixture(autouse=True)
    def in_front(self, settings, monkeypatch):
        settings.MIDDLEWARE = [f"{__name__}.InFront", *settings.MIDDLEWARE]

        def install(looks):
            monkeypatch.setattr(InFront, "looks", staticmethod(looks))

        return install

    @every_framework
    @pytest.mark.parametrize("looks", ["body", "POST"])
    def test_in_a_way_that_leaves_it_readable(self, site, case, in_front, way, looks):
        in_front(lambda request: getattr(request, looks))
        for kind, make in KINDS.items():
            with case(kind):
                site.add(way(Handling(answers()), {}))
                assert_told_apart(site, make)

    @every_framework
    @pytest.mark.parametrize("then", [lambda request: None, lambda request: request.POST], ids=["alone", "then POST"])
    def test_consumed_it_is_refused_and_never_taken_for_empty(self, site, in_front, way, then):
        in_front(lambda request: (request.read(), then(request)))
        handler = Handling(answers())
        site.add(way(handler, {}))
        for kind, make in KINDS.items():
            body, content_type = make(1)
            assert site.send(body=body, content_type=content_type).status_code in (400, 500), kind
        assert (handler.entered, rows(), records()) == (0, 0, 0)

    @every_framework
    def test_a_stream_that_breaks(self, site, in_front, way):
        def break_stream(request):
            def read(*size):
                raise OSError("connection reset by peer")

            request._stream.read = read

        in_front(break_stream)
        handler = Handling(answers())
        site.add(way(handler, {}))
        for kind, make in KINDS.items():
            body, content_type = make(1)
            response = site.send(body=body, content_type=content_type)
            assert (response.status_code, problem(response)) == (400, "malformed-body"), kind
        assert (handler.entered, rows(), records()) == (0, 0, 0)

    def test_by_a_permission_class(self, site, case):
        """`.data` reads the stream to its end before the key is looked at."""

        class Reads(BasePermission):
            def has_permission(self, request, view):
                return bool(request.data) and request.FILES is not None

        for kind, make in KINDS.items():
            with case(kind):
                site.add(viewset(Handling(answers()), {}, permission_classes=[Reads]))
                assert_told_apart(site, make)

    def test_the_view_reads_the_stream_itself_afterwards(self, site):
        handler = Handling(lambda call: Reply(201, call.django_request.body.decode()))
        site.add(viewset(handler, {}))
        assert site.send(body=b'{"n": 1}').json() == '{"n": 1}'


def test_a_request_that_is_not_keyed_is_not_read(site):
    """Without a key nothing of ours touches the body: the view streams it, of whatever size."""

    def handle(call):
        return Reply(200, len(call.request.stream.read()))

    site.add(viewset(Handling(handle), {"required": False}))
    assert site.send(None, b"x" * 3 * 1024 * 1024, content_type="application/octet-stream").json() == 3 * 1024 * 1024
    assert site.send(None, BODY).status_code == 200


class LazyCsvParser(BaseParser):
    """Reads the names of the columns, and leaves the rows to the view."""

    media_type = "text/csv"

    def parse(self, stream, media_type=None, parser_context=None):
        lines = codecs.getreader("utf-8")(stream)
        return csv.DictReader(lines, next(csv.reader(lines)))


@pytest.mark.parametrize("first", ["data", "body"])
def test_a_parser_that_has_begun_in_front_of_the_view_goes_on_where_it_was(site, first):
    class Parses(BasePermission):
        """Sessions do so too, to find the CSRF token. After request.body, the parser gets a stream of its own."""

        def has_permission(self, request, view):
            return bool(getattr(request, first) and request.data)

    handler = Handling(lambda call: Reply(201, [row["name"] for row in call.data]))
    site.add(viewset(handler, {}, parser_classes=[LazyCsvParser], permission_classes=[Parses]))
    assert site.send(body=b"name\nann\nbob\n", content_type="text/csv").json() == ["ann", "bob"]
    assert problem(site.send(body=b"mail\nann\nbob\n", content_type="text/csv")) == "key-reused"
