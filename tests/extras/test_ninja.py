"""Django Ninja: the table, and what only its operations can get wrong."""

from __future__ import annotations

import asyncio
import inspect
import itertools
from datetime import timedelta
from functools import partial, update_wrapper, wraps

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib.auth.decorators import login_required, permission_required
from django.contrib.auth.models import User
from django.core.exceptions import ImproperlyConfigured, PermissionDenied
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path
from django.utils.functional import SimpleLazyObject
from django.views.debug import ExceptionReporter
from django.views.decorators.cache import never_cache
from ninja import File, NinjaAPI, Router, Schema, UploadedFile
from ninja.decorators import decorate_view
from ninja.errors import HttpError, ValidationError
from ninja.operation import Operation
from ninja.security import APIKeyHeader, django_auth
from ninja.testing import TestAsyncClient, TestClient
from ninja.throttling import AuthRateThrottle

from django_idempotency import IdempotencyMode, drf, operations
from django_idempotency.checks import check_views
from django_idempotency.core.errors import KeyReused, OutcomeUnknown
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body
from django_idempotency.ninja import idempotent
from django_idempotency.scopes import GENERIC, by_user, by_user_or_session
from example_project.demo.client import Request
from example_project.payments.models import Transfer
from tests.scenarios.site import KEY, Handling, assert_replays, effect, problem, records, rows
from tests.scenarios.table import TABLE, answers
from tests.scenarios.test_bodies import send_slowly_as_stranger
from tests.scenarios.test_leftovers import find_keepers_of_an_exception
from tests.scenarios.test_table import Run, possible
from tests.support.calls import call
from tests.support.crowds import Crowd
from tests.support.modes import LEASED
from tests.support.pauses import Failpoints
from tests.support.servers import AsgiServer, served
from tests.unit.test_scopes import Member

from .ninjas import async_operation, operation

pytestmark = pytest.mark.usefixtures("committed")
postgres_only = pytest.mark.skipif("connection.vendor != 'postgresql'", reason="SQLite has one writer and no server")


@pytest.mark.parametrize("part", TABLE)
def test_what_is_committed(site, case, part):
    for given in possible(TABLE[part], operation):
        with case(given.name):
            Run(site, given, operation).walk()


def test_asynchronous_operations(site, case):
    for given in possible(itertools.chain(*TABLE.values()), async_operation):
        if given.transactional:
            with case(given.name):
                Run(site, given, async_operation).walk()


def test_in_atomic_requests(site, case, in_atomic_requests):
    """Django has opened a transaction, since it cannot be told that these views open their own."""
    in_atomic_requests()
    for given in possible(itertools.chain(*TABLE.values()), operation):
        if given.transactional:
            with case(given.name):
                Run(site, given, operation, LEASED).walk()


@postgres_only
def test_a_session_that_ends_after_the_commit_does_not_replace_the_response(site, in_atomic_requests):
    in_atomic_requests()
    api, publish = add_api(site)

    def end_session():
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")

    @api.post("/pay")
    @idempotent(endpoint="pay")
    def pay(request):
        effect()
        transaction.on_commit(end_session)

    publish()
    assert (site.send(to="/api/pay").status_code, rows()) == (200, 1)


class InterruptedReceipt(Schema):
    total: int

    @staticmethod
    def resolve_total(transfer):
        connection.cursor().execute("SELECT pg_terminate_backend(pg_backend_pid())")


@postgres_only
def test_a_session_that_ends_while_the_schema_reads_the_response_is_an_outage(site):
    api, publish = add_api(site)

    @api.post("/pay", response=InterruptedReceipt)
    @idempotent(endpoint="pay")
    def pay(request):
        return effect()

    publish()
    assert (site.send(to="/api/pay").status_code, rows()) == (503, 0)


@postgres_only
def test_a_session_that_ends_while_a_schema_reads_in_the_first_phase_is_an_outage(site):
    api, publish = add_api(site)

    @operations.operation("extras.interrupted")
    def reserve(op):
        op.phase("reserve", lambda: InterruptedReceipt.from_orm(effect()).dict())

    @api.post("/pay")
    @idempotent(endpoint="pay", mode="phased")
    def pay(request):
        return reserve()

    publish()
    assert (site.send(to="/api/pay").status_code, rows(), records()) == (503, 0, 0)


def test_a_request_without_a_key_has_the_transaction_of_atomic_requests(site, in_atomic_requests):
    in_atomic_requests()
    api, publish = add_api(site)

    @api.post("/pay")
    @idempotent(endpoint="pay", required=False)
    def pay(request):
        effect()
        raise LookupError

    publish()
    assert (site.send(None, to="/api/pay").status_code, rows()) == (500, 0)


class Payment(Schema):
    amount: int


def add_payments(to):
    """Declare an operation that has an effect, on an API or a router."""

    @to.post("/pay")
    @idempotent(endpoint="pay")
    def pay(request, payment: Payment):
        return {"row": str(effect().pk), "amount": payment.amount}


def add_api(site, **options):
    """An API at /api/. Its URLs are added when the test has declared its operations."""
    api = NinjaAPI(**{"auth": django_auth, "urls_namespace": "tested"} | options)
    return api, lambda: site.urlpatterns.append(path("api/", api.urls))


@postgres_only
@pytest.mark.parametrize("path", ["/api/deposits", "/api/async-deposits"])
def test_a_server_that_is_killed_leaves_no_effect_and_twenty_retries_have_one(tmp_path, path):
    kills = Failpoints(tmp_path, "kill", ["after_seal"])
    environment = {"ROOT_URLCONF": "tests.extras.ninja_urls"}
    request = Request(path, {}, "a-key")
    dangerous = served(environment | {"IDEMPOTENCY_FAILPOINTS": kills.specification}, server=AsgiServer)
    with dangerous as api, kills.armed("after_seal") as kill:
        assert call(api.address, request, token="ann").lost
        assert kill.reached
    assert rows() == 0
    with served(environment, server=AsgiServer) as api, Crowd(20) as crowd:
        answers = crowd.at_once(20, lambda: call(api.address, request, token="ann"))
    assert {answer.status for answer in answers} <= {200, 409}
    assert [answer.replayed for answer in answers if answer.status == 200].count(False) == 1
    assert rows() == 1


def test_a_key_in_the_body(site):
    api, publish = add_api(site)
    api.post("/events")(idempotent(key=from_body("id"))(new()))
    publish()
    first = site.send(None, to="/api/events", body={"id": "event-1"})
    assert first.status_code == 200
    assert_replays(site.send(None, to="/api/events", body={"id": "event-1"}), first)
    assert api.get_openapi_schema(path_prefix="")["paths"]["/events"]["post"]["parameters"] == []


def test_a_client_with_a_scope_may_renew_its_token(site):
    api, publish = add_api(site, auth=lambda request: request.headers["X-Token"])
    api.post("/pay")(idempotent(endpoint="pay", scope=lambda request: "client:1")(new()))
    publish()
    first = site.send(to="/api/pay", headers={"X-Token": "old"})
    assert first.status_code == 200
    assert_replays(site.send(to="/api/pay", headers={"X-Token": "new"}), first)


def test_invalid_input_leaves_the_key_free(site):
    api, publish = add_api(site)
    add_payments(api)
    publish()
    refused = site.send(to="/api/pay", body={"amount": "much"})
    assert (refused.status_code, refused.json()["detail"][0]["loc"]) == (422, ["body", "payment", "amount"])
    assert (rows(), records()) == (0, 0)
    assert site.send(to="/api/pay", body={"amount": 5}).status_code == 200


def test_an_exception_handler_gets_the_error_of_invalid_input_as_it_was(site):
    api, publish = add_api(site)

    @api.exception_handler(ValidationError)
    def refuse(request, error):
        return api.create_response(request, {}, status=getattr(error, "status_code", 422))

    add_payments(api)
    publish()
    assert site.send(to="/api/pay", body={"amount": "much"}).status_code == 422


def test_an_exception_handler_writes_what_stays(site):
    """It finds a clean transaction, without what the function has written."""
    api, publish = add_api(site)

    @api.exception_handler(LookupError)
    def decline(request, error):
        return api.create_response(request, {"row": str(effect("declined").pk)}, status=402)

    @api.post("/pay")
    @idempotent(endpoint="pay")
    def pay_nothing(request):
        effect()
        raise LookupError

    publish()
    first = site.send(to="/api/pay")
    assert first.status_code == 402
    assert_replays(site.send(to="/api/pay"), first)
    assert Transfer.objects.get().memo == "declined"


class ApiKey(APIKeyHeader):
    """What a project writes: each key is a caller, unless it is revoked."""

    param_name = "X-Key"
    revoked: tuple[str, ...] = ()

    def authenticate(self, request, key):
        return None if key in (None, *self.revoked) else key


def test_an_exception_handler_does_not_replace_a_refusal(site):
    api, publish = add_api(site)
    api.exception_handler(Exception)(lambda request, error: api.create_response(request, {}, status=402))

    @api.post("/pay")
    @idempotent(endpoint="pay")
    def pay(request):
        raise OutcomeUnknown  # as an operation does

    publish()
    assert problem(site.send(to="/api/pay")) == "outcome-unknown"


def test_an_exception_handler_gets_the_refusal_of_a_function(site):
    api, publish = add_api(site)
    api.add_exception_handler(KeyReused, lambda *_: HttpResponse(status=402))

    @api.post("/pay")
    @idempotent(endpoint="pay")
    def pay(request):
        raise KeyReused  # as a function under once does

    publish()
    assert site.send(to="/api/pay").status_code == 402


def test_nothing_is_read_or_held_for_a_caller_who_is_not_let_in(site):
    site.add(operation(Handling(answers()), {}))
    assert send_slowly_as_stranger(site).status_code == 401


def test_authentication_and_throttles_come_first(site):
    api, publish = add_api(site, auth=ApiKey(), throttle=[AuthRateThrottle("2/d")])
    add_payments(api)
    publish()

    def send(caller):
        return site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": caller}, user=None)

    first = send("one")
    assert_replays(send("one"), first)
    assert send("one").status_code == 429
    assert send("two").json() != first.json(), "the answer of another caller"
    ApiKey.revoked = ("two",)
    assert send("two").status_code == 401
    assert rows() == 2


@pytest.mark.parametrize("auth", [None, lambda request: "the API key of the storefront"])
def test_guests_are_told_apart_by_their_sessions(site, settings, auth):
    settings.IDEMPOTENCY = {"SCOPE": by_user_or_session, "ALLOW_ANONYMOUS": True}
    api, publish = add_api(site, auth=auth)
    add_payments(api)
    publish()
    for _ in range(2):
        site.client(None).cookies.clear()
        without_session, first, again = (site.send(key, {"amount": 5}, to="/api/pay", user=None) for key in "abb")
        assert without_session.status_code == 200
        assert_replays(again, first)


def test_a_caller_with_claims_is_not_served_as_a_guest(site, settings):
    settings.IDEMPOTENCY = {"SCOPE": by_user_or_session, "ALLOW_ANONYMOUS": True}
    api, publish = add_api(site, auth=lambda request: {"sub": "bob"})
    add_payments(api)
    publish()
    assert problem(site.send(to="/api/pay", body={"amount": 5}, user=None)) == "anonymous-scope"


@pytest.mark.parametrize("scope", [*GENERIC, by_user_or_session])
def test_a_user_whom_the_authentication_returns_is_the_caller(site, settings, scope):
    """Whatever the project has chosen for its other views."""
    settings.IDEMPOTENCY = {"SCOPE": scope}
    users = {name: User.objects.create(username=name) for name in ("one", "two")}
    api, publish = add_api(site, auth=lambda request: users[request.headers["X-Key"]])
    add_payments(api)
    publish()

    def send(caller, session):
        return site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": caller}, user=session)

    first = send("one", session="ann")
    assert_replays(send("one", session="ann"), first)
    assert problem(send("one", session="bob")) == "key-reused"  # "one" may be a technical user who acts for both.
    other = send("two", session="ann")
    assert (other.status_code, rows()) == (200, 2)


def test_a_caller_without_an_identity_is_refused(site):
    """One that is merely let in: all such callers would share their keys."""
    api, publish = add_api(site, auth=lambda request: True)
    add_payments(api)
    publish()
    assert problem(site.send(to="/api/pay", user=None)) == "anonymous-scope"
    assert site.send(to="/api/pay", body={"amount": 5}, user="ann").status_code == 200


@pytest.mark.parametrize("scope", GENERIC)
def test_claims_do_not_belong_to_whoever_has_a_session_in_the_same_browser(site, settings, scope):
    settings.IDEMPOTENCY = {"SCOPE": scope}
    api, publish = add_api(site, auth=lambda request: {"sub": "bob"})
    add_payments(api)
    publish()
    assert problem(site.send(to="/api/pay", body={"amount": 5}, user="ann")) == "anonymous-scope"


def test_access_control_that_a_router_adds_around_the_function_is_refused(site):
    router = Router()
    router.add_decorator(permission_required("payments.add_transfer"))
    add_payments(router)
    api, publish = add_api(site)
    api.add_router("", router)
    publish()
    site.client("ann").raise_request_exception = True
    with pytest.raises(TypeError, match="a replay would skip it"):
        site.send(to="/api/pay", body={"amount": 5})


def test_another_mount_of_a_router_is_another_request_and_another_language_is_not(site, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.locale.LocaleMiddleware"]
    router = Router()
    add_payments(router)
    api, _ = add_api(site)
    api.add_router("/live", router)
    api.add_router("/test", router, url_name_prefix="test")
    site.urlpatterns += i18n_patterns(path("api/", api.urls))
    first = site.send(to="/fr/api/live/pay", body={"amount": 5})
    assert problem(site.send(to="/fr/api/test/pay", body={"amount": 5})) == "key-reused"
    assert site.send(to="/de/api/live/pay", body={"amount": 5}).content == first.content
    assert rows() == 1


def test_beside_an_asynchronous_operation(site):
    api, publish = add_api(site)

    @api.get("/pay")
    async def read(request):
        return {}

    add_payments(api)
    publish()
    first = site.send(to="/api/pay", body={"amount": 5})
    assert_replays(site.send(to="/api/pay", body={"amount": 5}), first)
    assert rows() == 1


def test_a_file_is_compared_and_reaches_the_function(site):
    api, publish = add_api(site)

    @api.post("/files")
    @idempotent(endpoint="files")
    def receive(request, document: File[UploadedFile]):
        return {"row": str(effect().pk), "content": document.read().decode()}

    publish()

    def send(content):
        document = SimpleUploadedFile("a.txt", content)
        return site.client("ann").post("/api/files", {"document": document}, headers={KEY: "a-key"})

    first = send(b"one")
    assert first.json()["content"] == "one"
    assert_replays(send(b"one"), first)
    assert problem(send(b"two")) == "key-reused"


def test_the_test_client_of_ninja():
    """Its requests have passed no middleware. It takes the names of headers as they are written."""
    api = NinjaAPI(auth=ApiKey(), urls_namespace="tested")
    add_payments(api)
    client = TestClient(api, headers={"IDEMPOTENCY-KEY": "a-key", "X-KEY": "three"})
    first, again = (client.post("/pay", json={"amount": 5}) for _ in range(2))
    assert (first.status_code, first.content, again["Idempotent-Replayed"]) == (200, again.content, "true")
    assert rows() == 1


def test_checks_judge_the_policy(site):
    api, publish = add_api(site)
    api.post("/pay")(decorate_view(never_cache)(idempotent(retention=timedelta(days=300))(new())))
    router = Router()
    add_payments(router)
    api.add_router("/live", router)
    api.add_router("/test", router, url_name_prefix="test")
    publish()
    (found,) = check_views()
    assert (found.id, found.obj) == ("django_idempotency.E021", "tests.extras.test_ninja.acts")


@pytest.mark.parametrize("way", [operation, async_operation])
def test_a_refusal_after_an_operation_gives_way_to_its_response(site, way):
    pay = operations.operation(f"extras.paid.{way.__name__}")(lambda op: op.finish(lambda: {"paid": True}))

    def handler(call):
        pay()
        raise PermissionDenied

    site.add(way(Handling(handler), {"mode": IdempotencyMode.PHASED}))
    assert site.send().json() == {"paid": True}


def test_the_exception_handler_still_gets_a_refusal_after_an_operation(site):
    api, publish = add_api(site)
    pay = operations.operation("extras.audited")(lambda op: op.finish(dict))
    api.add_exception_handler(PermissionDenied, lambda *_: HttpResponse(status=403, headers={"X-Audit": "7"}))

    @api.post("/pay")
    @idempotent(endpoint="pay", mode="phased")
    def refuse(request):
        pay()
        raise PermissionDenied

    publish()
    response = site.send(to="/api/pay")
    assert (response.status_code, response.get("X-Audit")) == (201, "7")


def test_a_check_finds_a_policy_for_other_methods(site):
    api, publish = add_api(site)
    api.put("/pay")(idempotent(methods=["POST"])(new()))
    publish()
    (found,) = check_views()
    assert (found.id, found.hint) == ("django_idempotency.W055", "Set methods=['PUT'] in its policy.")


def test_a_check_finds_atomic_around_an_operation(site):
    api, publish = add_api(site)
    api.post("/around")(decorate_view(transaction.atomic)(idempotent(endpoint="around")(new())))
    api.post("/inside")(idempotent(endpoint="inside")(transaction.atomic(lambda request: 1)))
    api.post("/unprotected")(decorate_view(transaction.atomic)(lambda request: 1))
    publish()
    (found,) = check_views()
    assert (found.id, found.obj) == ("django_idempotency.E022", "tests.extras.test_ninja.acts")


@postgres_only
def test_the_database_is_down_while_ninja_asks_who_calls(site, caplog):
    api, publish = add_api(site, auth=django_auth)
    api.add_exception_handler(Exception, lambda request, error: api.create_response(request, {}, status=500))
    add_payments(api)
    publish()
    site.client("ann")
    connection.close()
    with pytest.MonkeyPatch.context() as patched:
        patched.setitem(connection.settings_dict, "PORT", "1")
        refused = site.send(to="/api/pay", body={"amount": 5})
        assert (problem(refused), refused.wsgi_request.sensitive_post_parameters) == ("store-unavailable", "__ALL__")
        assert "Connection refused" in caplog.text
        assert site.send(None, to="/api/pay").status_code == 500, "which the project's own error is"
    assert site.send(to="/api/pay", body={"amount": 5}).status_code == 200


@postgres_only
def test_an_outage_is_the_projects_error_for_a_method_that_ignores_keys(site):
    api, publish = add_api(site, auth=django_auth)
    api.add_exception_handler(Exception, lambda request, error: api.create_response(request, {}, status=500))
    api.api_operation(["POST", "PUT"], "/pay")(idempotent(endpoint="pay", methods=["POST"])(new()))
    publish()
    client = site.client("ann")
    connection.close()
    with pytest.MonkeyPatch.context() as patched:
        patched.setitem(connection.settings_dict, "PORT", "1")
        statuses = [send("/api/pay", headers={KEY: "a-key"}).status_code for send in (client.post, client.put)]
    assert statuses == [503, 500]


async def stream(request):
    yield {}


def careless(function):
    def wrapper(request):
        return function(request)

    return wrapper


def new():
    """A new function each time: Ninja leaves its marks on them."""

    def acts(request):
        effect()

    acts.__qualname__ = "acts"  # as if it stood in the module itself
    return acts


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


def test_a_view_that_calls_an_operation_undoes_both(site, in_atomic_requests):
    """Its own writes are in the transaction that Django has opened for it."""
    in_atomic_requests()
    pay = operation(Handling(answers()), {"required": False})

    def batch(request):
        effect()
        assert pay(request).status_code == 201
        raise RuntimeError("the second item is wrong")

    site.add(batch)
    assert site.send(None).status_code == 500
    assert rows() == 0
    assert not connection.in_atomic_block


def test_a_check_finds_a_decorator_that_may_be_all_the_access_control(site):
    def signed(function):
        return wraps(function)(lambda request: function(request) if "Signature" in request.headers else None)

    api, publish = add_api(site)
    for name, auth, decorate in [("open", None, signed), ("closed", django_auth, signed), ("bare", None, lambda f: f)]:
        api.post(name, auth=auth)(decorate(idempotent(endpoint=name, scope=lambda request: "stripe")(new())))
    publish()
    assert [each.id for each in check_views()] == ["django_idempotency.W045"]


@pytest.mark.parametrize(("scope", "of_another"), [(by_user, 200), (None, 422)])
def test_users_behind_a_technical_one_share_no_responses(site, settings, scope, of_another):
    def authenticate(request):
        request.user = User.objects.get_or_create(username=request.headers["X-Key"])[0]
        return User.objects.get_or_create(username="gateway")[0]

    settings.IDEMPOTENCY = {"SCOPE": scope}
    api, publish = add_api(site, auth=authenticate)
    add_payments(api)
    publish()
    first, another, retry = (
        site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": name}, user=None)
        for name in ("ann", "bob", "ann")
    )
    assert_replays(retry, first)
    assert (another.status_code, another.get("Idempotent-Replayed")) == (of_another, None)


@pytest.mark.parametrize(("scope", "of_colleague"), [(by_user, 200), (lambda request: "company", 422)])
def test_a_user_whom_the_authentication_puts_into_the_request_counts(site, settings, scope, of_colleague):
    def authenticate(request):
        request.user = User.objects.get_or_create(username=request.headers["X-Key"][:3])[0]
        return request.headers["X-Key"]

    settings.IDEMPOTENCY = {"SCOPE": scope}
    api, publish = add_api(site, auth=authenticate)
    add_payments(api)
    publish()
    first, renewed, colleague = (
        site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": token}, user=None)
        for token in ("ann-1", "ann-2", "bob-1")
    )
    assert_replays(renewed, first)
    assert (colleague.status_code, colleague.get("Idempotent-Replayed")) == (of_colleague, None)


@pytest.mark.parametrize("scope", GENERIC)
def test_a_user_without_a_permanent_id_is_refused_although_there_is_an_api_key(site, settings, scope):
    def authenticate(request):
        request.user = Member()
        return "a key that all members of a partner use"

    settings.IDEMPOTENCY = {"SCOPE": scope}
    api, publish = add_api(site, auth=authenticate)
    add_payments(api)
    publish()
    assert (problem(site.send(to="/api/pay", body={"amount": 5}, user=None)), rows()) == ("anonymous-scope", 0)


@pytest.mark.parametrize("scope", GENERIC)
def test_so_is_one_that_a_middleware_has_set(site, settings, scope):
    settings.IDEMPOTENCY = {"SCOPE": scope}
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.set_member"]
    api, publish = add_api(site, auth=lambda request: "a key that all members of a partner use")
    add_payments(api)
    publish()
    assert (problem(site.send(to="/api/pay", body={"amount": 5}, user=None)), rows()) == ("anonymous-scope", 0)


def test_a_lazy_user_of_a_middleware_does_not_replace_the_api_key_in_the_scope(site, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.set_lazy_user"]
    api, publish = add_api(site, auth=lambda request: request.headers["X-Key"])
    add_payments(api)
    publish()
    for partner in ("acme", "globex", "acme"):
        assert site.send(to="/api/pay", body={"amount": 5}, headers={"X-Key": partner}, user=None).status_code == 200
    assert rows() == 2


def set_lazy_user(get_response):
    def middleware(request):
        def authenticate():  # as the REST framework does
            request.auth = "the token of a gateway"
            return User(pk=7)

        request.user = SimpleLazyObject(authenticate)
        return get_response(request)

    return middleware


def set_member(get_response):
    def middleware(request):
        request.user = Member()
        return get_response(request)

    return middleware


def test_the_report_of_a_user_who_cannot_be_looked_up_shows_no_api_key(site):
    def authenticate(request):
        request.user = SimpleLazyObject(lambda: 1 / 0)
        return "a secret"[::-1]  # The report shows the lines of this file too.

    api, publish = add_api(site, auth=authenticate)

    @api.post("/pay")
    @idempotent(endpoint="pay", scope=by_user)
    def pay(request): ...

    publish()
    failure = site.send(to="/api/pay", user=None).exc_info
    shown = ExceptionReporter(None, *failure).get_traceback_html()
    assert failure[0] is ZeroDivisionError
    assert "a secret"[::-1] not in shown


def test_what_a_scope_raises_reaches_the_exception_handlers(site):
    def by_shop(request):
        raise HttpError(403, "no shop")

    site.add(operation(Handling(answers()), {"scope": by_shop}))
    assert site.send().json() == {"detail": "no shop"}


def test_colleagues_whose_sessions_stand_for_their_company_share_no_response(site):
    api, publish = add_api(site, auth=lambda request: request.user.is_authenticated and "acme")
    add_payments(api)
    publish()
    assert site.send(to="/api/pay", body={"amount": 5}, user="ann").status_code == 200
    assert problem(site.send(to="/api/pay", body={"amount": 5}, user="bob")) == "key-reused"


def test_a_decorator_above_sees_that_a_function_is_asynchronous():
    """Otherwise, one that enters a tenant leaves it before the function runs."""

    async def pay(request): ...

    assert inspect.iscoroutinefunction(idempotent(endpoint="pay")(pay))


@pytest.mark.parametrize("is_observed", [False, True])
def test_an_asynchronous_operation_without_a_claim_runs_in_the_task_of_its_request(settings, is_observed):
    """So a time limit ends it, and the tasks that it starts can outlive it."""
    settings.IDEMPOTENCY = {"OBSERVE_ONLY": is_observed}
    router = Router()

    @router.post("/pay")
    @idempotent(endpoint="pay", required=is_observed)
    async def pay(request):
        return id(asyncio.current_task())

    async def send():
        assert (await TestAsyncClient(router).post("/pay")).json() == id(asyncio.current_task())

    asyncio.run(send())


def test_a_response_that_the_project_describes_under_a_string_is_kept(site):
    api, _ = add_api(site)

    @api.post("/pay", openapi_extra={"responses": {"409": {"description": "Sold out"}}})
    @idempotent(endpoint="pay")
    def pay(request): ...

    responses = api.get_openapi_schema(path_prefix="/")["paths"]["/pay"]["post"]["responses"]
    assert [each["description"] for status, each in responses.items() if int(status) == 409] == ["Sold out"]


def test_the_authentication_of_an_asynchronous_operation_may_supply_the_key(site):
    api, publish = add_api(site)

    def let_in(request):
        assert "HTTP_IDEMPOTENCY_KEY" not in request.META, "it runs once"
        request.META["HTTP_IDEMPOTENCY_KEY"] = KEY
        return "ann"

    @api.post("/pay", auth=let_in)
    @idempotent(endpoint="pay", required=False)
    async def pay(request):
        await Transfer.objects.acreate(kind=Transfer.Kind.DEPOSIT)

    publish()
    assert [site.send(None, to="/api/pay").status_code for _ in range(2)] == [200, 200]
    assert Transfer.objects.count() == 1


def test_a_key_is_refused_as_usual_if_errors_of_the_authentication_go_to_the_exception_handlers(site, monkeypatch):
    """As they do in the operations of Django Ninja Extra."""
    run = Operation.run

    def run_and_handle(self, request, **arguments):
        try:
            return run(self, request, **arguments)
        except Exception as error:  # noqa: BLE001
            return self.api.on_exception(request, error)

    monkeypatch.setattr(Operation, "run", run_and_handle)
    site.add(operation(Handling(answers()), {}))
    assert problem(site.send(None)) == "missing-key"


def test_a_decorator_around_the_urls_may_be_an_object(site, in_atomic_requests):
    in_atomic_requests()
    view = operation(Handling(answers()), {})
    site.add(update_wrapper(partial(view), view))
    first = site.send()
    assert first.status_code == 201
    assert_replays(site.send(), first)


def test_the_exception_of_a_function_is_not_kept(site):
    assert find_keepers_of_an_exception(site, operation) == []
