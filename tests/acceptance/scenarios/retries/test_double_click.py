"""A second click on a form, while the first request runs under a committed claim."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from threading import Event
from types import ModuleType
from unittest.mock import patch
from uuid import uuid4

import pytest
from django.db import connection, connections
from django.http import HttpResponse
from django.test import Client
from django.urls import path

from django_idempotency import IdempotencyMode
from django_idempotency.claims import claim_or_replay
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body, from_form

pytestmark = [pytest.mark.wide, pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")]


def click(**fields):
    try:
        return Client().post("/", {"_idempotency_key": "the-key-of-this-form", **fields})
    finally:
        connections.close_all()


@pytest.fixture(params=[False, True], ids=["autocommit", "ATOMIC_REQUESTS"])
def first_click(committed, settings, monkeypatch, request):
    """Keep a first request in its view. The block gets the function that lets it finish."""
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", request.param)
    is_running, may_finish = Event(), Event()

    @contextmanager
    def run(status=302, key=from_form, **policy):
        policy["endpoint"] = uuid4().hex

        @idempotent_view(key=key, mode=IdempotencyMode.LEASED, scope=lambda request: "ann", **policy)
        def view(request):
            if is_running.is_set():
                return HttpResponse("second")
            is_running.set()
            assert may_finish.wait(30)
            return HttpResponse("first", status=status)

        def finish(seconds=None):
            assert not connection.in_atomic_block
            may_finish.set()
            first.result()

        settings.ROOT_URLCONF = ModuleType("double_click_urls")
        settings.ROOT_URLCONF.urlpatterns = [path("", view)]
        with ThreadPoolExecutor() as pool:
            first = pool.submit(click)
            assert is_running.wait(30)
            yield finish
            finish()

    return run


@pytest.mark.parametrize(("status", "content"), [(302, b"first"), (400, b"second")])
def test_a_second_click_gets_the_first_response_or_runs_if_that_releases_the_key(first_click, status, content):
    with first_click(status) as finish, patch.object(claim_or_replay, "sleep", finish):
        assert click().content == content


@pytest.mark.parametrize(
    ("policy", "seconds"),
    [
        ({}, 5),
        ({"max_wait": timedelta(seconds=1)}, 1),
        ({"key": from_body("_idempotency_key")}, 0),
        ({"key": from_body("_idempotency_key"), "duplicates_wait": True}, 5),
    ],
    ids=["by default", "with max_wait", "no form", "no form, with duplicates_wait"],
)
def test_a_duplicate_gets_409_when_its_wait_is_over(first_click, policy, seconds):
    pauses = []
    with first_click(**policy), patch.object(claim_or_replay, "sleep", pauses.append):
        assert click().status_code == 409
    assert sum(pauses) == pytest.approx(seconds)


@pytest.mark.parametrize(("first", "second"), [(302, 422), (200, 200)])
def test_a_form_with_other_fields_waits_because_the_first_may_only_be_validated(first_click, first, second):
    with first_click(first) as finish, patch.object(claim_or_replay, "sleep", finish):
        assert click(amount=2).status_code == second


def test_a_request_with_other_fields_that_is_no_form_is_refused_without_waiting(first_click):
    with (
        first_click(key=from_body("_idempotency_key"), duplicates_wait=True),
        patch.object(claim_or_replay, "sleep") as sleep,
    ):
        assert click(amount=2).status_code == 422
    sleep.assert_not_called()
