"""Django Ninja: the system checks, and operations that are refused when they are declared."""

from datetime import timedelta

import pytest
from django.contrib.auth.decorators import login_required
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.urls import path
from django.utils.functional import SimpleLazyObject
from django.views.decorators.cache import never_cache
from ninja import NinjaAPI, Router
from ninja.decorators import decorate_view
from ninja.operation import Operation

from django_idempotency import drf
from django_idempotency.checks.registered import check_views
from django_idempotency.http import idempotent_view
from django_idempotency.ninja import idempotent
from tests.acceptance.scenarios.site import rows

from .ninja_helpers import Payment, add_api, add_payments, new

pytestmark = pytest.mark.usefixtures("committed")


def test_checks_judge_the_policy(site):
    api, publish = add_api(site)
    api.post("/pay")(decorate_view(never_cache)(idempotent(retention=timedelta(days=300))(new())))
    router = Router()
    add_payments(router)
    api.add_router("/live", router)
    api.add_router("/test", router, url_name_prefix="test")
    publish()
    (found,) = check_views()
    assert (found.id, found.obj) == ("django_idempotency.E021", "tests.packages.extras.ninja.ninja_helpers.acts")


def test_a_check_finds_a_policy_for_other_methods(site):
    api, publish = add_api(site)
    api.put("/pay")(idempotent(methods=["POST"])(new()))
    publish()
    (found,) = check_views()
    assert found.id == "django_idempotency.W055"
    assert "methods=['PUT']" in found.hint


def test_a_check_finds_atomic_around_an_operation(site):
    api, publish = add_api(site)
    api.post("/around")(decorate_view(transaction.atomic)(idempotent(endpoint="around")(new())))
    api.post("/inside")(idempotent(endpoint="inside")(transaction.atomic(lambda request: 1)))
    api.post("/unprotected")(decorate_view(transaction.atomic)(lambda request: 1))
    publish()
    (found,) = check_views()
    assert (found.id, found.obj) == ("django_idempotency.E022", "tests.packages.extras.ninja.ninja_helpers.acts")


async def stream(request):
    yield {}


def careless(function):
    def wrapper(request):
        return function(request)

    return wrapper


def routed():
    """A function with the mark that ``@http_post`` of Django Ninja Extra leaves on it."""
    function = new()
    function.OPERATION_ENDPOINT_KEY = True
    return function


REFUSED = {
    "an asynchronous stream": (lambda api: idempotent(stream), "cannot be recorded"),
    "two lambdas": (lambda api: [idempotent(lambda request: None) for _ in range(2)], "endpoint="),
    "a class": (lambda api: idempotent(Payment), "protects functions"),
    "above api.post": (lambda api: idempotent(api.post("/")(new())), "goes below @api.post"),
    "above decorate_view": (
        lambda api: api.post("/")(idempotent(decorate_view(never_cache)(new()))),
        "below decorate_view",
    ),
    "above decorate_view with a proxy": (
        lambda api: api.post("/")(idempotent(decorate_view(lambda run: SimpleLazyObject(lambda: run))(new()))),
        "below decorate_view",
    ),
    "on a safe method": (lambda api: api.get("/")(idempotent(new())), "no effect on GET"),
    "above login_required": (lambda api: api.post("/")(idempotent(login_required(new()))), "auth="),
    "below login_required": (lambda api: api.post("/")(login_required(idempotent(new()))), "auth="),
    "idempotent_view instead": (
        lambda api: api.post("/")(decorate_view(idempotent_view(endpoint="pay"))(new())),
        "django_idempotency.ninja",
    ),
    "idempotent_view above api.post": (lambda api: idempotent_view(api.post("/")(new())), "django_idempotency.ninja"),
    "that of the REST framework": (lambda api: drf.idempotent(api.post("/")(new())), "django_idempotency.ninja"),
    "idempotent_view around a URL": (
        lambda api: api.post("/")(new()) and idempotent_view(endpoint="pay")(api.urls[0][-2].callback),
        "django_idempotency.ninja",
    ),
    "above a route of Ninja Extra": (lambda api: idempotent(routed()), "Ninja Extra, which cannot be protected"),
    "idempotent_view above such a route": (lambda api: idempotent_view(routed()), "django_idempotency.ninja"),
    "that of the REST framework above such a route": (lambda api: drf.idempotent(routed()), "django_idempotency.ninja"),
    "an unknown field": (lambda api: idempotent(scop=len), "Did you mean 'scope'"),
}


def test_refused_when_declared(subtests):
    for name, (declare, says) in REFUSED.items():
        with subtests.test(name), pytest.raises((TypeError, ValueError), match=says):
            declare(NinjaAPI())


def test_nothing_runs_unprotected(site, subtests):
    """Where Ninja does not see the decorator, or would not call what this package replaces."""
    api, publish = add_api(site)
    api.post("/careless")(careless(idempotent(new())))
    publish()
    site.urlpatterns.append(path("plain/", idempotent(new())))
    site.client("ann").raise_request_exception = True
    for to in ("/api/careless", "/plain/"):
        with subtests.test(to), pytest.raises(ImproperlyConfigured, match="not in force"):
            site.send(to=to)
    assert rows() == 0


def test_ninja_still_has_the_private_method_that_the_guard_replaces(site, monkeypatch):
    """If a release no longer calls it, requests fail instead of running unprotected."""
    api, publish = add_api(site)
    add_payments(api)
    publish()
    assert site.send(to="/api/pay", body={"amount": 5}).status_code == 200
    run = Operation.run

    def without_checks(self, request, **arguments):
        vars(self).pop("_run_checks")
        return run(self, request, **arguments)

    monkeypatch.setattr(Operation, "run", without_checks)
    assert site.send(to="/api/pay", body={"amount": 5}).status_code == 500
    assert rows() == 1
