"""``protect()`` refuses to start with a view that it cannot protect, and prints the ``exclude`` that accepts it."""

import json

import pytest
from django.contrib import admin
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.urls import URLResolver, include, path
from django.urls.resolvers import RoutePattern

from django_idempotency.checks.registered import check_views
from django_idempotency.urls import protect

from .views import LEFT, Page, api_order, assert_replayed, order

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

ODD, _ = LEFT["decorated viewset"]


class OwnResolver(URLResolver):
    pass


def refuse(urls, **arguments):
    with pytest.raises(ImproperlyConfigured) as error:
        protect(urls, mode="atomic", **arguments)
    return str(error.value)


def copy_exclude(message):
    return json.loads(message.partition("exclude=")[2])


def test_one_error_names_each_view_once_with_its_reason():
    patterns = [path("a/", ODD), path("b/", include([path("", ODD)])), OwnResolver(RoutePattern(""), [path("", order)])]
    message = refuse(patterns)
    assert message.count("Orders: A decorator around as_view()") == 1
    assert "order: Its URL pattern has code of its own" in message
    assert copy_exclude(message) == [f"{order.__module__}.Orders", f"{order.__module__}.order"]


@pytest.mark.parametrize("kind", LEFT)
def test_the_printed_exclusion_lets_the_project_start_without_a_warning(serve, send, left_out, kind):
    patterns = [path("", LEFT[kind][0])]
    serve(protect(patterns, mode="atomic", exclude=copy_exclude(refuse(patterns))))
    assert send().status_code == 201
    assert check_views(app_configs=None) == left_out == []


def test_the_printed_exclusion_leaves_the_same_view_protected_under_another_url(serve, send):
    patterns = [path("odd/", transaction.non_atomic_requests(Page.as_view())), path("", Page.as_view())]
    serve(protect(patterns, mode="atomic", exclude=copy_exclude(refuse(patterns))))
    assert_replayed(send(), send())


def test_under_a_resolver_of_the_project_each_view_must_be_excluded(serve):
    patterns = [OwnResolver(RoutePattern(""), [path("a/", order), path("b/", api_order)])]
    first, second = copy_exclude(refuse(patterns))
    assert copy_exclude(refuse(patterns, exclude=[first])) == [second]
    serve(protect(patterns, mode="atomic", exclude=[first, second]))
    assert check_views(app_configs=None) == []


def test_an_outer_call_can_exclude_what_an_inner_one_has_left_out(serve):
    patterns = protect([path("", ODD)], mode="atomic", strict=False)
    serve(protect(patterns, mode="atomic", exclude=copy_exclude(refuse(patterns))))
    assert check_views(app_configs=None) == []


def test_the_dotted_path_of_a_view_that_can_be_protected_is_refused():
    assert "finds no URL" in refuse([path("", order)], exclude=[f"{order.__module__}.order"])


def test_protected_views_exclusions_logins_and_the_admin_are_no_error(serve, send):
    patterns = [path("", order), path("odd/", ODD), path("auth/", include("django.contrib.auth.urls"))]
    admins = [path("a/", admin.site.urls), path("b/", protect(admin.AdminSite("other").urls, mode="atomic"))]
    serve(protect([*patterns, *admins], mode="atomic", exclude=[ODD]))
    assert_replayed(send(), send())
