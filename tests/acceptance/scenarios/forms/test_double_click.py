"""A second click on a form, while the first request runs."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from threading import Event
from types import ModuleType, SimpleNamespace
from unittest.mock import patch
from uuid import uuid4

import pytest
from django.contrib.auth.models import Group
from django.db import connection, connections
from django.http import HttpResponse
from django.test import Client
from django.urls import path

from django_idempotency import IdempotencyMode
from django_idempotency.claims import claim_or_replay
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from django_idempotency.operations import operation
from tests.support.sites.modes import TRANSACTIONAL
from tests.support.timing.crowds import Crowd
from tests.support.timing.waiting import until_waiting

pytestmark = [pytest.mark.wide, pytest.mark.skipif(connection.vendor == "sqlite", reason="SQLite has one writer")]


@operation("double_click.finish")
def finish_operation(op):
    return op.finish(lambda: None, status=302)


@pytest.fixture
def clock(settings, monkeypatch):
    """Each pause of a duplicate takes a second on this clock. Its turns in the database are short."""
    settings.IDEMPOTENCY = {"MAX_WAIT": timedelta(seconds=0.01)}
    clock = SimpleNamespace(seconds=0, alarms={})

    def sleep(seconds):
        clock.seconds += seconds
        clock.alarms.get(clock.seconds, lambda: None)()

    monkeypatch.setattr(claim_or_replay, "_POLL_INTERVAL", 1)
    monkeypatch.setattr(claim_or_replay, "sleep", sleep)
    monkeypatch.setattr(claim_or_replay, "monotonic", lambda: clock.seconds)
    return clock


def of_cart(request):
    return "cart-1001"


def header_or_form(request):
    return request.headers.get("Idempotency-Key") or from_form(request)


def click(accept="*/*", **fields):
    try:
        return Client().post("/", {"_idempotency_key": "the-key-of-this-form", **fields}, headers={"Accept": accept})
    finally:
        connections.close_all()


@pytest.fixture(params=[False, True], ids=["autocommit", "ATOMIC_REQUESTS"])
def first_click(committed, settings, monkeypatch, request):
    """Keep a first request in its view. The block gets the function that lets it finish."""
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", request.param)
    is_running, may_finish = Event(), Event()

    @contextmanager
    def run(status=302, key=from_form, mode=IdempotencyMode.LEASED, **policy):
        policy["endpoint"] = uuid4().hex

        @idempotent_view(key=key, mode=mode, scope=lambda request: "ann", **policy)
        def view(request):
            if is_running.is_set():
                return HttpResponse("second")
            is_running.set()
            assert may_finish.wait(30)
            if mode is IdempotencyMode.PHASED:
                finish_operation()
            return HttpResponse("first", status=status)

        def finish(seconds=None):
            assert mode is IdempotencyMode.ATOMIC or not connection.in_atomic_block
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


@pytest.mark.parametrize("mode", IdempotencyMode)
def test_a_second_click_gets_the_result_of_a_slow_view(first_click, clock, mode):
    with first_click(mode=mode) as finish:
        clock.alarms[7] = finish
        second = click()
    assert (second.status_code, "Idempotent-Replayed" in second) == (302, True)


@pytest.mark.parametrize("mode", TRANSACTIONAL)
def test_a_second_click_runs_if_the_first_releases_the_key(first_click, clock, mode):
    with first_click(400, mode=mode) as finish:
        clock.alarms[2] = finish
        assert click().content == b"second"


@pytest.mark.parametrize("mode", TRANSACTIONAL)
@pytest.mark.parametrize(
    ("policy", "seconds"),
    [
        ({}, 8),
        ({"max_wait": timedelta(seconds=0.01)}, 1),
        ({"duplicates_wait": False}, 0),
        ({"key": header_or_form}, 8),
        ({"key": of_cart}, 0),
        ({"key": of_cart, "duplicates_wait": True}, 8),
    ],
    ids=["by default", "max_wait", "no duplicates_wait", "key function", "no form", "no form, but duplicates_wait"],
)
def test_a_duplicate_gets_409_when_its_wait_is_over(first_click, clock, mode, policy, seconds):
    with first_click(mode=mode, **policy):
        assert (click().status_code, clock.seconds) == (409, seconds)


@pytest.mark.parametrize("mode", IdempotencyMode)
def test_after_eight_seconds_a_second_click_is_asked_to_reload(first_click, clock, mode):
    """A view of 17 seconds, which a duplicate may have to run after its wait, then ends before gunicorn's time-out."""
    with first_click(mode=mode) as finish:
        clock.alarms[17] = finish
        second = click(accept="text/html")
    assert (second.status_code, "reload this page" in second.text, clock.seconds) == (409, True, 8)


@pytest.mark.skipif(connection.vendor != "postgresql", reason="only PostgreSQL is asked who waits")
@pytest.mark.parametrize("is_needed", [False, True], ids=["its own", "needed by the first"])
@pytest.mark.parametrize("mode", ["atomic", "at_most_once"])
def test_a_second_click_waits_with_its_locks_unless_the_first_needs_them(
    committed, site, clock, in_atomic_requests, is_needed, mode
):
    """With ATOMIC_REQUESTS, it keeps the locks that it has taken before its claim."""
    is_running, may_go_on = Event(), Event()
    locked = Group.objects.filter(pk=Group.objects.create(name="locked").pk)

    @idempotent_view(key=from_form, scope=lambda request: "ann", endpoint="order", mode=mode)
    def order(request):
        is_running.set()
        assert may_go_on.wait(30)
        if is_needed:
            locked.update(name="by the first")
        return HttpResponse(status=302)

    def write_before_second_claim(request):
        if is_running.is_set():
            locked.update(name="by the second")
        return order(request)

    def let_first_go_on():
        may_go_on.set()
        if is_needed:
            crowd.start(until_waiting, containing="auth_group").result()
        else:
            first.result()

    in_atomic_requests()
    site.urlpatterns.append(path("", write_before_second_claim))
    clock.alarms[2] = let_first_go_on
    with Crowd(2) as crowd:
        first = crowd.start(click)
        assert is_running.wait(30)
        second = click()
    assert (first.result().status_code, second.status_code, clock.seconds) == (302, 409 if is_needed else 302, 2)
    assert locked.get().name == ("by the first" if is_needed else "by the second")


@pytest.mark.parametrize(("first", "second"), [(302, 422), (200, 200)])
def test_a_form_with_other_fields_waits_because_the_first_may_only_be_validated(first_click, first, second):
    with first_click(first) as finish, patch.object(claim_or_replay, "sleep", finish):
        assert click(amount=2).status_code == second


def test_a_phased_form_with_other_fields_is_refused_without_waiting(first_click):
    """After a wait, it would run the view, and repeat a write outside the operation."""
    with first_click(mode=IdempotencyMode.PHASED), patch.object(claim_or_replay, "sleep") as sleep:
        assert click(amount=2).status_code == 422
    sleep.assert_not_called()


def test_a_request_with_other_fields_that_is_no_form_is_refused_without_waiting(first_click):
    with (
        first_click(key=of_cart, duplicates_wait=True),
        patch.object(claim_or_replay, "sleep") as sleep,
    ):
        assert click(amount=2).status_code == 422
    sleep.assert_not_called()
