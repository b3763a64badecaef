"""Django Ninja: ``add_decorator(idempotent(...), mode="view")`` protects a whole API or router."""

from inspect import iscoroutinefunction
from io import StringIO

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.decorators import login_required
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import transaction
from django.http import HttpResponseForbidden
from django.urls import path
from ninja import NinjaAPI, Router
from ninja.decorators import decorate_view
from ninja.security import django_auth

from django_idempotency import PolicyError, ninja
from django_idempotency.checks.registered import check_views
from django_idempotency.models import IdempotencyKey
from django_idempotency.ninja import idempotent
from django_idempotency.urls import protect
from django_idempotency.urls.discovery.endpoints import find_endpoints
from tests.acceptance.scenarios.site import KEY, assert_replays, effect, problem, records, rows

from .ninja_helpers import add_api

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.fixture(autouse=True)
def forget_names(monkeypatch):
    monkeypatch.setattr("django_idempotency.http.validation._named_views", {})


def make_function(name, *, is_async=False):
    """A new function with an effect, named as if it stood in this module itself."""

    def act(request):
        return {"row": str(effect().pk)}

    async def act_async(request):
        return await sync_to_async(act)(request)

    function = act_async if is_async else act
    function.__name__, function.__qualname__ = name.rpartition(".")[2], name
    return function


@pytest.fixture(params=["sync", "async"])
def new(request):
    return lambda name="pay": make_function(name, is_async=request.param == "async")


class Layout:
    """An API, the router of the operations under test, its URLs, and the API or router that gets the line."""

    def __init__(self, site, kind):
        self.api, self.publish = add_api(site)
        self.router, parent = Router(), Router()
        self.protected = {"parent mounted twice": parent, "router mounted twice": self.router}.get(kind, self.api)
        if kind == "API":
            self.router, self.prefixes = self.api, ["/api"]
            return
        parent.add_router("/shop", self.router)
        self.api.add_router("/live", parent)
        self.api.add_router("/test", parent, url_name_prefix="test")
        self.prefixes = ["/api/live/shop", "/api/test/shop"]

    def protect(self, **fields):
        self.protected.add_decorator(idempotent(**fields), mode="view")


@pytest.fixture(params=["API", "API above routers", "parent mounted twice", "router mounted twice"])
def layout(request, site):
    return Layout(site, request.param)


def assert_protected(site, to, method="POST"):
    before = rows()
    first = site.send(to, to=to, method=method)
    assert first.status_code == 200
    assert_replays(site.send(to, to=to, method=method), first)
    assert rows() == before + 1


def recorded_names():
    return {scope.partition(" ")[2] for scope in IdempotencyKey.objects.values_list("scope", flat=True)}


def test_each_operation_that_writes_is_protected(site, layout, new):
    layout.protect()
    for method in ("GET", "POST", "PUT", "PATCH", "DELETE"):
        layout.router.api_operation([method], "/pay")(new())
    layout.publish()
    for prefix in layout.prefixes:
        for method in ("POST", "PUT", "PATCH", "DELETE"):
            assert_protected(site, f"{prefix}/pay", method)
        assert problem(site.send(None, to=f"{prefix}/pay")) == "missing-key"
        assert site.send(None, to=f"{prefix}/pay", method="GET").status_code == 200
    assert check_views() == []


def require_right(name, revoked, asked):
    """A decorator that hides the view from every search: it has no ``wraps``, and keeps the view in a dictionary."""

    def decorate(run):
        held = {"run": run}

        def refuse():
            asked.append(name)
            return HttpResponseForbidden() if name in revoked else None

        async def check_async(request, **arguments):
            return refuse() or await held["run"](request, **arguments)

        def check(request, **arguments):
            return refuse() or held["run"](request, **arguments)

        return check_async if iscoroutinefunction(run) else check

    return decorate


@pytest.mark.parametrize("has_own", [False, True], ids=["line", "own decorator"])
def test_a_right_that_was_revoked_gets_no_replay_wherever_it_is_checked(site, layout, new, has_own):
    revoked, asked = set(), []
    names = ["below", "above", "API before", "router before", "router after"]
    below, above, api_before, router_before, router_after = (require_right(each, revoked, asked) for each in names)
    function = idempotent(new()) if has_own else new()
    decorate_view(above)(layout.router.post("/pay")(decorate_view(below)(function)))
    layout.api.add_decorator(api_before, mode="view")
    layout.router.add_decorator(router_before, mode="view")
    layout.protect()
    layout.router.add_decorator(router_after, mode="view")
    layout.publish()
    for to in (f"{prefix}/pay" for prefix in layout.prefixes):
        asked.clear()
        assert_protected(site, to)
        assert asked == names[::-1] * 2, "each runs once for a request, in the order of Ninja"
        for name in names:
            revoked.add(name)
            assert site.send(to, to=to).status_code == 403
            revoked.clear()
    assert {each.is_protected for each in find_endpoints()} == {True}


def test_a_decorator_of_the_view_still_finds_its_operation(site, new):
    api, publish = add_api(site)
    api.post("/pay")(new())
    paths = []
    api.add_decorator(lambda run: paths.append(run.__self__.path) or run, mode="view")
    api.add_decorator(idempotent(), mode="view")
    publish()
    assert paths == ["/pay"]


@pytest.mark.parametrize("mode", ["view", "operation"])
def test_the_decorator_needs_no_parentheses_and_takes_both_modes_of_ninja(site, new, mode):
    api, publish = add_api(site)
    api.post("/pay")(new())
    api.add_decorator(idempotent, mode=mode)
    publish()
    assert_protected(site, "/api/pay")


def test_an_operation_shares_the_transaction_of_atomic_requests(site, layout, in_atomic_requests):
    in_atomic_requests()
    layout.router.post("/pay")(make_function("pay"))
    layout.protect()
    layout.publish()
    for prefix in layout.prefixes:
        assert_protected(site, f"{prefix}/pay")


def test_an_own_decorator_wins_and_a_login_is_left_out(site, layout, new):
    layout.router.post("/own")(idempotent(endpoint="own")(new("own")))
    layout.router.post("/login", auth=None)(ninja.idempotency_exempt(new("login")))
    ninja.idempotency_exempt(layout.router.put("/login", auth=None)(new("renew")))
    layout.protect(mode="at_most_once", required=False)
    layout.publish()
    for prefix in layout.prefixes:
        assert_protected(site, f"{prefix}/own")
        assert problem(site.send(None, to=f"{prefix}/own")) == "missing-key"
        for method in ("POST", "PUT"):
            first, again = (site.send(to=f"{prefix}/login", method=method, user=None) for _ in range(2))
            assert first.json()["row"] != again.json()["row"]
    assert recorded_names() == {"own:POST"}


def test_a_router_changes_single_fields_of_its_api_or_is_left_out(site, new):
    api, publish = add_api(site)
    api.add_decorator(idempotent(mode="at_most_once", scope=lambda request: "tenant-7"), mode="view")
    optional, tokens = Router(), Router()
    optional.add_decorator(idempotent(required=False), mode="view")
    tokens.add_decorator(ninja.idempotency_exempt, mode="view")
    for name, router in {"optional": optional, "tokens": tokens}.items():
        router.post("/pay")(new(name))
        api.add_router(name, router)
    publish()
    assert_protected(site, "/api/optional/pay")
    assert site.send(to="/api/tokens/pay").status_code == 200
    assert IdempotencyKey.objects.get().scope.startswith("tenant-7 ")
    left_out, protected = find_endpoints()
    assert (left_out.is_excluded, protected.policy.mode.value, protected.policy.required) == (
        True,
        "at_most_once",
        False,
    )


def test_the_protection_of_one_api_stays_out_of_another_with_the_same_router(site, new):
    router = Router()
    router.post("/pay")(new())
    for name in ("first", "plain", "second"):
        api = NinjaAPI(auth=django_auth, urls_namespace=name)
        api.add_router("", router)
        if name != "plain":
            api.add_decorator(idempotent(), mode="view")
        site.urlpatterns.append(path(f"{name}/", api.urls))
    assert (site.send(to="/plain/pay").status_code, records()) == (200, 0)
    assert_protected(site, "/first/pay")
    assert_protected(site, "/second/pay")
    assert check_views() == []


def hide_name(function):
    async def wrapper_async(request):
        return await function(request)

    def wrapper(request):
        return function(request)

    return wrapper_async if iscoroutinefunction(function) else wrapper


@pytest.mark.parametrize("name", ["pay", "register.<locals>.pay"])
def test_a_retry_is_replayed_after_the_move_from_the_decorator(site, layout, new, name, monkeypatch):
    to = f"{layout.prefixes[0]}/pay"
    old = NinjaAPI(auth=django_auth, urls_namespace="tested")
    old.post(to, operation_id="pay", url_name="payment")(idempotent(new(name)))
    site.urlpatterns.append(path("", old.urls))
    first = site.send(to=to)

    site.urlpatterns.clear()
    monkeypatch.setattr("django_idempotency.http.validation._named_views", {})  # as in a new process
    layout.router.post("/pay", operation_id="pay", url_name="payment")(new(name))
    layout.api.add_decorator(hide_name)
    layout.protect()
    layout.publish()
    assert_replays(site.send(to=to), first)
    assert [each.view for each in find_endpoints()] == [f"{__name__}.{name}"] * len(layout.prefixes)


def make_router(new, endpoint=None):
    router = Router()
    router.add_decorator(idempotent(endpoint=endpoint), mode="view")
    router.post("/")(new("make_router.<locals>.create"))
    return router


@pytest.mark.parametrize("order", [1, -1])
def test_routers_from_a_factory_have_the_names_that_it_gives_them(site, new, order):
    api, publish = add_api(site)
    api.add_decorator(idempotent(), mode="view")
    for name in [None, "invoices", "refunds"][::order]:
        api.add_router(name or "oldest", make_router(new, name))
    publish()
    responses = [site.send(to=f"/api/{name}/") for name in ("oldest", "invoices", "refunds")]
    assert ([each.status_code for each in responses], rows()) == ([200] * 3, 3)
    assert_replays(site.send(to="/api/invoices/"), responses[1])
    oldest = f"{__name__}.make_router.<locals>.create:POST"
    assert recorded_names() == {oldest, "invoices.create:POST", "refunds.create:POST"}
    assert check_views() == []


@pytest.mark.parametrize("endpoint", [None, "same"])
def test_routers_from_a_factory_that_share_a_name_are_refused_with_the_line_to_write(site, new, endpoint):
    api, publish = add_api(site)
    for name in ("invoices", "refunds"):
        api.add_router(name, make_router(new, endpoint))
    with pytest.raises(TypeError, match=r"router.add_decorator\(idempotent\(endpoint=name\)"):
        publish()


def test_a_function_that_is_defined_twice_is_refused(layout, new):
    layout.router.post("/pay")(new())
    layout.router.post("/refund")(new())
    layout.protect()
    with pytest.raises(TypeError, match=f"Two operations are named {__name__}.pay"):
        layout.publish()


def publish_two_apis(site, make):
    for name in ("v1", "v2"):
        api = NinjaAPI(auth=django_auth, urls_namespace=name)
        api.add_router("", make())
        site.urlpatterns.append(path(f"{name}/", api.urls))


def test_two_apis_with_nameless_routers_from_a_factory_are_refused(site, new):
    with pytest.raises(TypeError, match="Another view is named"):
        publish_two_apis(site, lambda: make_router(new))


def test_a_check_finds_two_apis_that_give_their_routers_one_name(site, new):
    publish_two_apis(site, lambda: make_router(new, "invoices"))
    assert [(each.id, each.obj) for each in check_views()] == [("django_idempotency.E025", "invoices.create")]


def test_a_check_finds_one_name_under_the_decorator_and_under_the_line(layout, new):
    layout.router.post("/pay")(idempotent(new()))
    layout.router.post("/refund")(new())
    layout.protect()
    layout.publish()
    assert [each.id for each in check_views()] == ["django_idempotency.E025"]


def test_one_function_may_serve_several_urls_and_methods(site, layout, new):
    function = new()
    for declare, to in [(layout.router.post, "/pay"), (layout.router.put, "/pay"), (layout.router.post, "/old")]:
        declare(to)(function)
    layout.protect()
    layout.publish()
    assert [each.is_protected for each in find_endpoints()] == [True] * 3 * len(layout.prefixes)
    assert check_views() == []


async def stream(request):
    yield {}


def inside_another_decorator(run):
    return idempotent()(run)


REFUSED = {
    "a check of access on the function": (lambda api: api.post("/a")(login_required(make_function("a"))), "auth="),
    "a check of access that is added later": (lambda api: api.add_decorator(login_required), "auth="),
    "an asynchronous stream": (lambda api: api.post("/stream")(stream), "@idempotency_exempt"),
    "verify": (lambda api: api.add_decorator(idempotent(verify=callable), mode="view"), "takes no verify"),
    "a wrapper": (lambda api: api.add_decorator(inside_another_decorator, mode="view"), "directly into add_decorator"),
}


@pytest.mark.parametrize("kind", REFUSED)
def test_what_cannot_be_protected_is_refused_at_the_start(site, new, kind):
    api, publish = add_api(site)
    api.add_decorator(idempotent(), mode="view")
    api.post("/pay")(new())
    declare, says = REFUSED[kind]
    declare(api)
    with pytest.raises((TypeError, PolicyError), match=says):
        publish()


def test_the_schema_shows_the_key_of_protected_operations_only(layout, new):
    layout.router.get("/pay")(new("read"))
    layout.router.post("/pay", openapi_extra={"parameters": [{"name": "X-Own", "in": "header"}]})(new())
    layout.router.put("/pay")(idempotent(new("own")))
    layout.router.patch("/pay")(ninja.idempotency_exempt(new("login")))
    layout.protect()
    paths = layout.api.get_openapi_schema(path_prefix="/api/")["paths"]
    for prefix in layout.prefixes:
        described = paths[f"{prefix}/pay"]
        headers = {method: [each["name"] for each in described[method]["parameters"]] for method in described}
        assert headers == {"get": [], "post": ["X-Own", KEY], "put": [KEY], "patch": []}
        assert [method for method in described if 409 in described[method]["responses"]] == ["post", "put"]


def test_protect_the_checks_and_the_command_accept_a_protected_api(site, layout, new, settings, left_out):
    settings.IDEMPOTENCY = {**settings.IDEMPOTENCY, "UNPROTECTED": []}
    layout.router.post("/pay")(new())
    layout.router.post("/login")(ninja.idempotency_exempt(new("login")))
    layout.protect(mode="at_most_once")
    site.urlpatterns.append(path("api/", protect(layout.api.urls, mode="at_most_once")))
    for prefix in layout.prefixes:
        assert_protected(site, f"{prefix}/pay")
        assert site.send(to=f"{prefix}/login").status_code == 200
    assert check_views() == left_out == []
    call_command("idempotency", "endpoints", "--all-protected", stdout=(output := StringIO()))
    assert output.getvalue().count("login: It has idempotency_exempt.") == len(layout.prefixes)
    assert output.getvalue().count("at_most_once, key required") == len(layout.prefixes)


def test_a_check_finds_atomic_around_the_view(layout):
    layout.router.post("/pay")(make_function("pay"))
    layout.api.add_decorator(transaction.atomic, mode="view")
    layout.protect()
    layout.publish()
    assert [(each.id, each.obj) for each in check_views()] == [("django_idempotency.E022", f"{__name__}.pay")]


def test_the_check_says_to_move_the_block_of_decorate_view_onto_the_function(site, layout):
    layout.router.post("/around")(decorate_view(transaction.atomic)(make_function("around")))
    layout.router.post("/moved")(transaction.atomic(make_function("moved")))
    layout.protect()
    layout.publish()
    (found,) = check_views()
    assert (found.id, found.obj) == ("django_idempotency.E022", f"{__name__}.around")
    assert "on the function itself, without decorate_view()" in found.hint
    assert_protected(site, f"{layout.prefixes[0]}/moved")


@pytest.mark.parametrize("methods", [["POST"], ["POST", "PATCH", "DELETE"]], ids=" ".join)
def test_the_setting_methods_takes_no_protection_away(site, layout, settings, methods):
    settings.IDEMPOTENCY = {**settings.IDEMPOTENCY, "METHODS": methods}
    writing = ["POST", "PUT", "PATCH", "DELETE"]
    layout.router.api_operation(writing, "/pay")(make_function("pay"))
    layout.protect()
    layout.publish()
    for method in writing:
        assert_protected(site, f"{layout.prefixes[0]}/pay", method)
        assert problem(site.send(None, to=f"{layout.prefixes[0]}/pay", method=method)) == "missing-key"


def test_the_refusal_of_protect_names_the_line_and_ten_operations(layout, new):
    for number in range(30):
        layout.router.post(f"/{number}")(new(f"pay_{number}"))
    with pytest.raises(ImproperlyConfigured) as refusal:
        protect(layout.api.urls, mode="at_most_once")
    message = str(refusal.value)
    assert 'api.add_decorator(idempotent(mode="at_most_once"), mode="view")' in message
    assert "20 more" in message
    assert sum(f'pay_{number}"' in message or f"pay_{number}:" in message for number in range(30)) == 10
