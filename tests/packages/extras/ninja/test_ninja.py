"""Django Ninja: the table of scenarios, transactions, exception handlers and asynchronous operations."""

import asyncio
import inspect
import itertools
from functools import partial, update_wrapper

import pytest
import yaml
from django.conf.urls.i18n import i18n_patterns
from django.core.exceptions import PermissionDenied
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path
from ninja import File, NinjaAPI, Router, Schema, UploadedFile
from ninja.errors import ValidationError
from ninja.operation import Operation
from ninja.security import django_auth
from ninja.testing import TestAsyncClient, TestClient

from django_idempotency import IdempotencyMode, operations
from django_idempotency.core.errors import KeyReused, OutcomeUnknown
from django_idempotency.keys import from_body
from django_idempotency.ninja import idempotent
from example_project.demo.client import Request
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.runs import Run, possible
from tests.acceptance.scenarios.shared_checks import find_keepers_of_an_exception
from tests.acceptance.scenarios.site import KEY, Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import TABLE, answers
from tests.support.processes.servers import AsgiServer, served
from tests.support.sending.calls import call
from tests.support.sites.modes import LEASED
from tests.support.timing.crowds import Crowd
from tests.support.timing.pauses import Failpoints

from .ninja_helpers import ApiKey, add_api, add_payments, new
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


@postgres_only
@pytest.mark.parametrize("path", ["/api/deposits", "/api/async-deposits"])
def test_a_server_that_is_killed_leaves_no_effect_and_twenty_retries_have_one(tmp_path, path):
    kills = Failpoints(tmp_path, "kill", ["after_seal"])
    environment = {"ROOT_URLCONF": "tests.packages.extras.ninja.ninja_urls"}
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
    """Under ``rollback_on_exception`` it finds a clean transaction, without what the function has written."""
    api, publish = add_api(site)

    @api.exception_handler(LookupError)
    def decline(request, error):
        return api.create_response(request, {"row": str(effect("declined").pk)}, status=402)

    @api.post("/pay")
    @idempotent(endpoint="pay", rollback_on_exception=True)
    def pay_nothing(request):
        effect()
        raise LookupError

    publish()
    first = site.send(to="/api/pay")
    assert first.status_code == 402
    assert_replays(site.send(to="/api/pay"), first)
    assert Transfer.objects.get().memo == "declined"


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


def test_the_schema_of_a_protected_operation_can_be_dumped_as_yaml(site):
    api, _ = add_api(site)
    api.post("/pay")(idempotent(new()))
    paths = api.get_openapi_schema(path_prefix="/")["paths"]
    assert yaml.safe_load(yaml.safe_dump(paths))["/pay"]["post"]["responses"][409]["content"]["application/json"] == {}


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
