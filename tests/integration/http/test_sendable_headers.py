"""Whatever the value of a recorded header is, a server can send it."""

import h11
import pytest
from django.http import HttpResponse
from django.test import RequestFactory
from gunicorn.http.wsgi import HEADER_VALUE_RE

from django_idempotency import IdempotencyMode
from django_idempotency.core.errors import ResponseNotStored
from django_idempotency.core.states import RecordedResponse
from django_idempotency.http import idempotent_view
from django_idempotency.http.responses import build_response
from django_idempotency.operations import operation

pytestmark = pytest.mark.wide


def build(value, body=b""):
    return build_response(RecordedResponse(201, (("Location", value),), body), RequestFactory().post("/"))


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("value", "sent"), [("/7\x7f", "/7%7F"), ("/7\r\nA: b\0\ud83d", "/7%0D%0AA: b%00%ED%A0%BD")], ids=["del", "others"]
)
def test_the_client_of_an_operation_and_its_retry_get_control_characters_escaped(value, sent):
    pay = operation(f"tests.sendable.{len(value)}")(lambda op: op.finish(dict, headers=[("Location", value)]))

    @idempotent_view(mode=IdempotencyMode.PHASED, scope=lambda request: "shop", endpoint="pay")
    def view(request):
        return HttpResponse(status=pay().status)

    first, retry = (view(RequestFactory().post("/", headers={"Idempotency-Key": "k"})) for _ in range(2))
    assert [(each.status_code, each["Location"]) for each in (first, retry)] == [(201, sent)] * 2
    assert retry["Idempotent-Replayed"] == "true"


def test_servers_accept_any_value_that_is_sealed_already():
    for character in map(chr, [*range(0x100), 0x2028, 0x2029, 0xD83D]):
        for value in (f"{character}a{character}b{character}", f"€{character}b"):
            sent = build(value)["Location"]
            assert HEADER_VALUE_RE.fullmatch(sent), ascii(value)
            h11.Response(status_code=201, headers=[("Location", sent.encode("latin-1"))])


def test_a_value_that_can_be_sent_stays_as_it_is():
    value = "a\tb %7F " + "Å".encode().decode("latin-1")
    assert build(value)["Location"] == value


def test_the_location_of_a_response_without_its_body_is_escaped_too():
    with pytest.raises(ResponseNotStored) as raised:
        build("/7\x7f", body=None)
    assert raised.value.headers == (("Location", "/7%7F"),)
