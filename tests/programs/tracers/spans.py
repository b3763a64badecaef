"""Tests that need the fixtures of a running tracer. ``__main__.py`` starts them."""

import pytest
from django.contrib.auth.decorators import user_passes_test
from django.contrib.auth.models import Group, User
from django.db import connection
from django.urls import path

from django_idempotency.drf import idempotent
from django_idempotency.urls import protect
from tests.integration.urls.views import (
    PROTECTED,
    Api,
    Page,
    api_order,
    assert_replayed,
    namesake,
    order,
    staff_by_wrapt,
    staff_only,
)

pytestmark = pytest.mark.django_db

SYNCHRONOUS = [kind for kind in PROTECTED if "asynchronous" not in kind]


def find_views(spans):
    return [span.name for span in spans if span.name in ("by-hand", "django.view")]


@pytest.mark.parametrize("kind", SYNCHRONOUS)
def test_a_traced_view_acts_once_and_keeps_its_spans(serve, send, traced, collect_spans, kind):
    view = traced(PROTECTED[kind])
    serve([path("original", view), *protect([path("", view)], mode="atomic", strict=True)])
    with collect_spans() as spans:
        send("/original")
    original = find_views(spans)
    with collect_spans() as spans:
        first = send()
    assert find_views(spans) == original
    assert "by-hand" in original
    assert_replayed(first, send())
    assert Group.objects.count() == 2


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("cls", [Api, Page])
@pytest.mark.parametrize("name", ["post", "dispatch"])
def test_a_traced_method_acts_once_and_keeps_its_span(serve, send, traced, collect_spans, monkeypatch, cls, name):
    def method(self, request):
        return getattr(super(subclass, self), name)(request)

    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", value=True)
    subclass = namesake(cls, permission_classes=(), **{name: traced(method)})
    serve(protect([path("", subclass.as_view())], mode="atomic", strict=True))
    with collect_spans() as spans:
        assert_replayed(send(), send())
    assert "by-hand" in find_views(spans)


@pytest.mark.parametrize("view", [order, Page.as_view()], ids=["function", "View"])
def test_a_named_check_stays_outside_under_a_tracer(serve, send, traced, view):
    serve(protect([path("", traced(staff_only(view)))], mode="atomic", checks=[staff_only]))
    assert_replayed(send(), send())
    User.objects.update(is_staff=False)
    assert send().status_code == 403


def test_a_span_between_idempotent_and_api_view_is_kept(serve, send, traced, collect_spans):
    serve([path("", idempotent(traced(api_order)))])
    with collect_spans() as spans:
        assert_replayed(send(), send())
    assert find_views(spans).count("by-hand") == 2


@pytest.mark.parametrize("view", [order, api_order, Page.as_view()], ids=["function", "api_view", "View"])
@pytest.mark.parametrize("check", [staff_only, staff_by_wrapt, user_passes_test(lambda user: user.is_staff, "/in/")])
def test_an_access_check_between_two_tracers_runs_for_a_retry(serve, send, traced, view, check):
    serve(protect([path("", traced(check(traced(view))))], mode="atomic", strict=False))
    assert send().status_code == 201
    User.objects.update(is_staff=False)
    assert send().status_code in (302, 403)
