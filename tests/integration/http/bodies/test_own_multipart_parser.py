"""A request's own ``multipart_parser_class`` may read what Django's parser drops or refuses."""

from contextlib import closing
from email import message_from_bytes

import pytest
from django.core.files.uploadhandler import MemoryFileUploadHandler
from django.http import HttpResponse, QueryDict
from django.test import RequestFactory
from django.utils.datastructures import MultiValueDict

from django_idempotency.http import idempotent_view
from django_idempotency.keys import FORM_FIELD, from_form

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]

protect = idempotent_view(scope=lambda request: "shop", endpoint="order")


class EveryPart:
    """Lists each part as the field "part", also one without a name."""

    def __init__(self, meta, stream, handlers, encoding):
        self.message = message_from_bytes(f"Content-Type: {meta['CONTENT_TYPE']}\r\n\r\n".encode() + stream.read())

    def parse(self):
        fields = QueryDict(mutable=True)
        fields.setlist("part", [each.get_payload() for each in self.message.get_payload()])
        return fields, MultiValueDict()


def with_own_parser(view):
    def wrapper(request):
        request.multipart_parser_class = EveryPart
        return view(request)

    return wrapper


def echo(request):
    return HttpResponse(",".join(request.POST.getlist("part")))


def post(view, unnamed, boundary="one", named="book"):
    body = (
        f'--{boundary}\r\nContent-Disposition: form-data; name="part"\r\n\r\n{named}\r\n'
        f"--{boundary}\r\nContent-Type: text/plain\r\n\r\n{unnamed}\r\n--{boundary}--\r\n"
    )
    content_type = f"multipart/form-data; boundary={boundary}"
    with closing(RequestFactory().generic("POST", "/", body, content_type, headers={"Idempotency-Key": "k"})) as sent:
        return view(sent)


@pytest.mark.parametrize(
    "view", [with_own_parser(protect(echo)), protect(with_own_parser(echo))], ids=["set in front", "set in the view"]
)
def test_a_part_that_only_the_own_parser_reads_is_compared(view):
    assert post(view, "10").text == "book,10"
    assert post(view, "99").status_code == 422
    retry = post(view, "10", boundary="other")
    assert (retry.text, retry["Idempotent-Replayed"]) == ("book,10", "true")


def test_a_part_that_nobody_reads_is_not_compared():
    assert post(protect(echo), "10").text == "book"
    assert post(protect(echo), "99")["Idempotent-Replayed"] == "true"


def test_the_parser_does_not_change_the_fingerprint():
    post(protect(echo), "10")
    assert post(with_own_parser(protect(echo)), "10")["Idempotent-Replayed"] == "true"


def test_the_own_parser_decides_how_large_a_field_may_be(settings):
    settings.DATA_UPLOAD_MAX_MEMORY_SIZE = 1000
    large = "x" * 100_000
    assert post(with_own_parser(protect(echo)), "10", named=large).text == f"{large},10"


@pytest.mark.parametrize(
    ("name", "value"), [("multipart_parser_class", EveryPart), ("upload_handlers", [MemoryFileUploadHandler()])]
)
def test_a_view_can_choose_how_to_parse_the_form_that_has_its_key(name, value):
    @idempotent_view(key=from_form, scope=lambda request: "shop", endpoint="order")
    def view(request):
        setattr(request, name, value)
        return echo(request)

    for is_replay in (False, True):
        with closing(RequestFactory().post("/", {"part": "book", FORM_FIELD: "k"})) as request:
            response = view(request)
        assert response.text.startswith("book")
        assert response.has_header("Idempotent-Replayed") is is_replay
