"""A site of forms under ``protect()``, with the project's own decorators named in ``checks``."""

from functools import wraps

import pytest
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import Group, User
from django.core.exceptions import ImproperlyConfigured, PermissionDenied
from django.db import transaction
from django.urls import include, path
from django.views.decorators.http import require_POST

from django_idempotency import IdempotencyPolicy
from django_idempotency.checks.registered import check_views
from django_idempotency.keys import from_form
from django_idempotency.urls import protect
from tests.support.repository.recipes import run_recipe

from .views import (
    Api,
    Page,
    assert_replayed,
    async_order,
    decorated,
    namesake,
    order,
    staff_by_wrapt,
    staff_only,
    without_wraps,
)

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


def requires(flag):
    def decorate(view):
        @wraps(view)
        def checked(request, refusal=PermissionDenied, *, wanted=True):
            if getattr(request.user, flag) != wanted:
                raise refusal
            return view(request)

        return checked

    return decorate


def staff_in_time(view):
    @wraps(view)
    async def checked(request):
        if not (await request.auser()).is_staff:
            raise PermissionDenied
        return await view(request)

    return checked


def with_second_way(view):
    for_members = login_required(view)
    return wraps(view)(lambda request: view(request) if request.user.is_staff else for_members(request))


is_staff, is_active = requires("is_staff"), requires("is_active")


@pytest.fixture
def click(client):
    client.force_login(User.objects.create(username="ann", is_staff=True))
    return lambda to="/", **headers: client.post(to, {"_idempotency_key": "of-the-page"}, headers=headers)


def protect_forms(view, checks):
    return protect([path("", view)], mode="atomic", key=from_form, checks=checks)


@pytest.mark.parametrize("atomic_requests", [False, True])
@pytest.mark.parametrize(
    ("view", "checks"),
    [
        (staff_only(order), [staff_only]),
        (login_required(staff_only(require_POST(transaction.atomic(order)))), [staff_only]),
        (staff_only(login_required(is_active(order))), [staff_only, is_active]),
        (is_active(is_staff(order)), [requires]),
        (require_POST(staff_only(Page.as_view())), [staff_only]),
        (staff_in_time(async_order), [staff_in_time]),
    ],
    ids=["function", "between others", "two", "factory", "class", "asynchronous"],
)
def test_a_named_check_runs_for_a_replay_too(serve, click, in_atomic_requests, atomic_requests, view, checks):
    in_atomic_requests(atomic_requests and view.__name__ != "async_order")  # Django refuses that pair.
    serve(protect_forms(view, checks))
    assert_replayed(click(), click())
    User.objects.update(is_staff=False)
    assert (click().status_code, Group.objects.count(), check_views(app_configs=None)) == (403, 1, [])


@pytest.mark.parametrize(
    ("view", "checks"),
    [
        (staff_only(order), []),
        (staff_only(Page.as_view()), []),
        (staff_only(is_active(order)), [staff_only]),
        (is_active(staff_only(order)), [staff_only]),
        (is_active(order), [is_staff]),
        (transaction.atomic(staff_only(order)), [staff_only]),
        (decorated(Page, "post", staff_only).as_view(), [staff_only]),
        (without_wraps(order), [without_wraps]),
        (staff_by_wrapt(order), [staff_by_wrapt]),
        (with_second_way(order), [with_second_way]),
    ],
    ids=[
        *("unnamed", "unnamed around a class", "unnamed below", "unnamed above", "of the same factory"),
        *("below atomic", "on a handler", "without wraps", "wrapt", "with a second way to the view"),
    ],
)
def test_any_other_decorator_is_refused_by_a_message_that_names_checks(view, checks):
    with pytest.raises(ImproperlyConfigured, match="checks="):
        protect_forms(view, checks)


def test_the_original_view_stays_unprotected_at_another_url(serve, click):
    view = staff_only(order)
    serve([*protect_forms(view, [staff_only]), path("other/", view)])
    assert [click("/other/").json()["id"] for _ in range(2)] == [
        *Group.objects.order_by("pk").values_list("pk", flat=True)
    ]


@pytest.mark.parametrize("checks", [staff_only, ["shop.access.staff_only"]])
def test_checks_must_be_a_list_of_decorators(checks):
    with pytest.raises(TypeError, match="list of decorators"):
        protect_forms(order, checks)


@pytest.mark.parametrize("strict", [True, False])
def test_a_view_of_the_rest_framework_is_refused_because_its_header_would_be_ignored(strict):
    with pytest.raises(ImproperlyConfigured, match=r"Api .*header.*protect\(\) of their own"):
        protect([path("", Api.as_view())], mode="atomic", key=from_form, strict=strict)


def test_a_view_of_the_rest_framework_that_asks_for_forms_gets_them(serve, click):
    serve(protect_forms(namesake(Api, idempotency_policy=IdempotencyPolicy(key=from_form)).as_view(), []))
    assert_replayed(click(), click())


def test_the_recipe_for_a_whole_site_protects_its_forms_and_its_api(serve, click, client):
    urls = {"shop.urls": [path("", staff_only(order))], "api.urls": [path("", Api.as_view())]}
    names = {"staff_only": staff_only, "path": path, "include": lambda name: include(urls[name])}
    serve(run_recipe("forms.md", "protect(", **names).urlpatterns)
    assert_replayed(click(), click())
    assert_replayed(*(client.post("/api/", headers={"Idempotency-Key": "of-the-client"}) for _ in range(2)))
    assert (client.post("/", {"tag": "missing"}).status_code, Group.objects.count()) == (400, 2)


@pytest.mark.parametrize(
    ("headers", "lines"), [({"Origin": "http://testserver"}, 1), ({}, 0)], ids=["browser", "script"]
)
def test_a_form_without_a_key_is_logged_once_if_none_is_required(serve, click, client, caplog, headers, lines):
    serve(protect([path("", order)], mode="atomic", key=from_form, required=False))
    assert [client.post("/", {"a": 1}, headers=headers).status_code for _ in range(2)] == [201, 201]
    assert sum("{% idempotency_key %}" in each and "views.order" in each for each in caplog.messages) == lines
