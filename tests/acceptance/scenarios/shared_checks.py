"""Checks that the scenarios share with the tests of Django Ninja."""

import gc
import io
import logging
from unittest.mock import patch

from django.db import connection
from django.http import Http404

from django_idempotency.keys import from_header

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


OTHER = {"X-Idempotency-Key": "private-value"}


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]


def assert_names_the_header_and_its_advice_works(site, way, caplog):
    site.add(way(Handling(answers()), {"required": False}))
    assert [site.send(None, headers=OTHER).status_code for _ in range(2)] == [201, 201]
    assert rows() == 2
    (warning,) = warnings_in(caplog)
    assert "ignores the X-Idempotency-Key header" in warning
    assert "things" in warning.lower()
    assert "private-value" not in caplog.text

    site.begin_again()
    advised = eval(warning.partition("key=")[2], {"from_header": from_header})
    site.add(way(Handling(answers()), {"required": False, "key": advised}))
    for key, headers in [(None, OTHER), ("usual", {})]:
        first = site.send(key, headers=headers)
        assert_replays(site.send(key, headers=headers), first)
    assert site.send(None).status_code == 201
    assert rows() == 3
