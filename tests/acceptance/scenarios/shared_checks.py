"""Checks that the scenarios share with the tests of Django Ninja."""

import gc
import io
from unittest.mock import patch

from django.db import connection
from django.http import Http404

from .phased_helpers import lapse, put_up, three_lines
from .site import BODY, KEY, Handling, assert_replays, problem, rows
from .table import answers


class Untouched(io.RawIOBase):
    """A body that is on its way: who reads it would wait."""

    def read(self, *size):
        raise AssertionError("somebody waits for the body")


def send_slowly_as_stranger(site):
    """Fail if the request waits for its body, or takes a connection."""
    sent = {"headers": {KEY: "a-key"}, "wsgi.input": Untouched()}
    with patch.object(connection, "ensure_connection") as connect:
        response = site.client(None).generic("POST", "/things/", b"{}", "application/json", **sent)
    connect.assert_not_called()
    return response


CHANGED = BODY | {"token": "another"}


def assert_advises_no_new_key_until_the_payment_has_ended(site, way, pay, outside):
    outside.answers = [TimeoutError()]
    put_up(site, way, three_lines(pay))
    assert site.send().status_code == 503
    refused = site.send(body=CHANGED)
    assert (refused.status_code, problem(refused), refused.json()["unfinished"]) == (422, "key-reused", True)
    assert "unfinished" in refused.json()["detail"]
    assert "new key" not in refused.json()["detail"]
    assert "Retry-After" not in refused.headers

    lapse()
    assert site.send().status_code == 201
    refused = site.send(body=CHANGED).json()
    assert "new key" in refused["detail"]
    assert "unfinished" not in refused


def find_keepers_of_an_exception(site, way):
    """Return the objects of the package that still have the exception of a view after its request."""
    error = Http404()

    def handle(call):
        raise error

    site.add(way(handle, {"required": False}))
    assert site.send(None).status_code == 404
    # Not by a weak reference: in some releases, other libraries keep the frames of each view in a cycle.
    keepers = gc.get_referrers(error)
    keepers += gc.get_referrers(*(each for each in keepers if type(each) is dict))
    return [each for each in keepers if type(each).__module__.startswith("django_idempotency.")]


OTHER = {"X-Idempotency-Key": "other-key"}


def assert_reads_the_other_header(site, way, *, required):
    site.add(way(Handling(answers()), {"required": required}))
    first = site.send(None, headers=OTHER)
    assert_replays(site.send(None, headers=OTHER), first)
    assert_replays(site.send("other-key"), first)
    assert (first.status_code, rows()) == (201, 1)


def assert_replays_large_json(site, way):
    body = {f"line {number}": {"amount": number, "note": "n" * 100} for number in range(2500)}
    site.add(way(Handling(answers()), {}))
    first = site.send(body=body)
    assert_replays(site.send(body=dict(reversed(body.items()))), first)
    assert problem(site.send(body=body | {"line 7": None})) == "key-reused"
    assert (first.status_code, rows()) == (201, 1)
