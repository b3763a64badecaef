"""Classes of a project whose ``dispatch`` does more than the REST framework's."""

from itertools import product

import pytest
from django.db import IntegrityError, connection, transaction
from django.http import HttpResponse
from django.utils.decorators import method_decorator
from django.views.decorators.cache import never_cache
from psycopg.sql import SQL, Identifier
from rest_framework.permissions import BasePermission
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import ViewSet

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from tests.acceptance.scenarios.site import assert_replays, effect, records, rows

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


def test_a_view_that_is_tried_again_after_an_error_is_protected_again(site, mode):
    errors = [IntegrityError("The number is taken.")]

    class TriedAgain:
        def dispatch(self, request, *args, **kwargs):
            assert request.body  # which keeps it for the second attempt
            try:
                return super().dispatch(request, *args, **kwargs)
            except IntegrityError:
                return super().dispatch(request, *args, **kwargs)

    class Charge(TriedAgain, IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(mode=mode)

        def post(self, request):
            effect()
            if errors:
                raise errors.pop()
            return Response({}, status=201)

    site.add(Charge.as_view())
    first = site.send()
    assert (first.status_code, rows()) == (201, 1)
    assert_replays(site.send(), first)
    assert rows() == 1


def test_a_view_that_is_tried_again_after_a_refusal_commits(site, mode):
    renewed = []

    class TokenIsFresh(BasePermission):
        def has_permission(self, request, view):
            return bool(renewed)

    class RenewsToken:
        def dispatch(self, request, *args, **kwargs):
            response = super().dispatch(request, *args, **kwargs)
            if response.status_code != 403:
                return response
            renewed.append(True)
            return super().dispatch(request, *args, **kwargs)

    class Charge(RenewsToken, IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(mode=mode)
        permission_classes = (TokenIsFresh,)

        def post(self, request):
            return Response({"memo": effect().memo}, status=201)

    site.add(Charge.as_view())
    assert site.send().status_code == 201
    assert rows() == 1


def test_a_view_whose_methods_lack_the_comma_of_a_tuple_is_protected(site):
    class Charge(IdempotencyMixin, APIView):
        http_method_names = "post"

        def post(self, request):
            return Response({"id": effect().pk}, status=201)

    site.add(Charge.as_view())
    first = site.send()
    assert_replays(site.send(), first)
    assert (first.status_code, rows()) == (201, 1)


def test_a_view_may_pass_more_to_its_own_handle_exception(site):
    class Charge(IdempotencyMixin, APIView):
        def handle_exception(self, exc, message=None):
            return Response({"message": message}, status=400)

        def post(self, request):
            return self.handle_exception(ValueError(), "No such card.")

    site.add(Charge.as_view())
    assert site.send().json() == {"message": "No such card."}


def test_a_dispatch_that_calls_no_handler_of_the_method_is_an_error(site, in_atomic_requests):
    """Nothing would protect what it does. Without a key, it works as before."""

    class CallsByName(APIView):
        def dispatch(self, request, *args, **kwargs):
            self.headers = {}
            self.request = self.initialize_request(request, *args, **kwargs)
            return self.finalize_response(self.request, getattr(self, self.request.data["call"])())

    class Calls(IdempotencyMixin, CallsByName):
        def pay(self):
            effect()
            return Response({}, status=201)

    in_atomic_requests()
    site.add(Calls.as_view())
    assert site.send(body={"call": "pay"}).status_code == 500
    assert rows() == 0
    assert site.send(None, body={"call": "pay"}).status_code == 201


@pytest.mark.parametrize("decorators", [[], [never_cache]], ids=["as it is", "decorated once more"])
def test_marks_of_decorators_on_a_base_class_reach_the_view(decorators):
    """Django copies them from ``dispatch``, and middleware may restrict access by them."""
    marked = method_decorator(transaction.non_atomic_requests, name="dispatch")(type("Marked", (APIView,), {}))
    cls = method_decorator(decorators, name="dispatch")(type("Charge", (IdempotencyMixin, marked), {}))
    assert cls.as_view()._non_atomic_requests == {"default"}


def test_a_dispatch_that_returns_the_attribute_sends_no_success_that_was_rolled_back(site):
    class Charge(IdempotencyMixin, APIView):
        def dispatch(self, request):
            super().dispatch(request)
            return self.response

        def post(self, request):
            effect()
            transaction.set_rollback(True)
            return Response({}, status=201)

    site.add(Charge.as_view())
    assert (site.send().status_code, rows()) == (500, 0)


def test_a_dispatch_that_skips_the_mixin_runs_no_request_with_a_key(site):
    class Charge(IdempotencyMixin, APIView):
        def dispatch(self, request):
            return APIView.dispatch(self, request)

        def post(self, request):
            return Response({"memo": effect().memo}, status=201)

    site.add(Charge.as_view())
    refused = site.send()
    assert (refused.status_code, rows()) == (500, 0)
    assert "Call super().dispatch()" in str(refused.exc_info[1])
    assert site.send(None).status_code == 201


def test_a_dispatch_may_run_the_checks_before_it_calls_the_mixin(site):
    class Charge(IdempotencyMixin, APIView):
        def dispatch(self, request):
            self.request = self.initialize_request(request)
            self.initial(self.request)
            return super().dispatch(request)

        def post(self, request):
            return Response({"memo": effect().memo}, status=201)

    site.add(Charge.as_view())
    first = site.send()
    assert_replays(site.send(), first)
    assert rows() == 1


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
def test_a_tenant_that_is_reset_after_the_handler_stays_reset_if_the_key_is_released(
    site, mode, case, in_atomic_requests
):
    """PostgreSQL undoes a RESET with its transaction. The next request on the connection would have the tenant."""

    def run(statement):
        with connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.description and cursor.fetchone()

    class ChoosesTenant(APIView):
        def dispatch(self, request):
            run("SET shop.tenant = 'acme'")
            try:
                return super().dispatch(request)
            finally:
                run("RESET shop.tenant")

    class Charge(IdempotencyMixin, ChoosesTenant):
        idempotency_policy = IdempotencyPolicy(mode=mode)

        def post(self, request):
            if request.data["status"] != 400:  # A write would make the key record that refusal.
                effect()
            return Response({}, status=request.data["status"] or 1 / 0)

    for atomic_requests, status in product((False, True), (400, 503, None)):
        with case(f"{atomic_requests=}, {status=}"):
            in_atomic_requests(atomic_requests)
            site.add(Charge.as_view())
            assert (site.send(body={"status": status}).status_code, rows()) == (status or 500, 0)
            assert run("SELECT current_setting('shop.tenant', true)") == ("",)
            assert connection.execute_wrappers == []


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
def test_a_tenant_that_is_reset_by_another_statement_stays_reset(site, case):
    class Charge(IdempotencyMixin, APIView):
        def post(self, request):
            transaction.set_rollback(request.data["is_broken"])
            return Response({}, status=400)

        def finalize_response(self, request, response):
            cursor.execute(*reset)
            return super().finalize_response(request, response)

    for reset, is_broken in (
        (["SET shop.tenant TO DEFAULT;"], False),
        (["RESET ROLE; SET shop.tenant = %s", [""]], False),
        (["SELECT set_config(%s, %s, false)", ["shop.tenant", None]], False),
        (["SELECT pg_catalog.set_config ('shop.tenant', '', false)"], False),
        ([SQL("RESET {}").format(Identifier("shop", "tenant"))], False),
        (["RESET shop.tenant"], True),
        (["/* leave; the tenant */ SET shop.tenant = ''"], False),
        (["-- leave the tenant\nRESET shop.tenant"], False),
        (["RESET ROLE; /* and */ SET shop.tenant TO DEFAULT /* app='shop' */"], False),
    ):
        with case(str(reset[0])), connection.cursor() as cursor:
            site.add(Charge.as_view())
            cursor.execute("SET shop.tenant = 'acme'")
            site.send(body={"is_broken": is_broken})
            cursor.execute("SHOW shop.tenant; RESET shop.tenant")
            assert cursor.fetchone() == ("",)


@pytest.mark.wide
@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
def test_a_tenant_stays_reset_after_a_query_with_a_name_that_resembles_set_config(site):
    class Charge(IdempotencyMixin, APIView):
        def post(self, request):
            effect()
            return Response({}, status=503)

        def finalize_response(self, request, response):
            cursor.execute("RESET shop.tenant")
            cursor.execute("SELECT set_config FROM (VALUES (1)) AS asset_config(set_config)")
            return super().finalize_response(request, response)

    site.add(Charge.as_view())
    with connection.cursor() as cursor:
        cursor.execute("SET shop.tenant = 'acme'")
        status = site.send().status_code
        cursor.execute("SHOW shop.tenant; RESET shop.tenant")
        assert (status, cursor.fetchone(), rows()) == (503, ("",), 0)


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
def test_a_reset_after_rendering_outlasts_a_released_key(site, mode):
    class Charge(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(mode=mode)

        def post(self, request):
            response = Response({}, status=400)
            response.add_post_render_callback(lambda _: cursor.execute("RESET shop.tenant") and None)
            return response

    site.add(Charge.as_view())
    with connection.cursor() as cursor:
        cursor.execute("SET shop.tenant = 'acme'")
        status = site.send().status_code
        cursor.execute("SHOW shop.tenant; RESET shop.tenant")
        assert (status, cursor.fetchone()) == (400, ("",))


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
@pytest.mark.parametrize("marked", ["default", "other"])
def test_a_reset_outlasts_the_rollback_of_a_recorded_refusal(site, mode, other, in_atomic_requests, marked):
    class Charge(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(mode=mode)

        def post(self, request):
            effect()
            return Response({}, status=409)

        def finalize_response(self, request, response):
            cursor.execute("RESET shop.tenant")
            transaction.set_rollback(True, using=marked)
            return super().finalize_response(request, response)

    in_atomic_requests(True, other)
    site.add(Charge.as_view())
    with connection.cursor() as cursor:
        cursor.execute("SET shop.tenant = 'acme'")
        status = site.send().status_code
        cursor.execute("SHOW shop.tenant; RESET shop.tenant")
        assert (status, rows(), records(), cursor.fetchone()) == (409, 0, 1, ("",))


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
@pytest.mark.parametrize("statement", [str, SQL])
def test_a_reset_is_not_repeated_if_the_view_has_set_its_value_again(site, statement):
    """After RESET ROLE, the connection would have more rights than before."""

    class Charge(IdempotencyMixin, APIView):
        def post(self, request):
            return Response({}, status=400)

        def finalize_response(self, request, response):
            cursor.execute("RESET shop.role")
            cursor.execute(statement("SET shop.role = 'limited'"))
            return super().finalize_response(request, response)

    site.add(Charge.as_view())
    with connection.cursor() as cursor:
        cursor.execute("SET shop.role = 'limited'")
        assert site.send().status_code == 400
        cursor.execute("SHOW shop.role; RESET shop.role")
        assert cursor.fetchone() == ("limited",)


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
@pytest.mark.parametrize(
    ("statements", "status", "is_closed"),
    [
        (["SET shop.tenant = 'nobody'"], 400, True),
        (["SET shop.tenant = 'nobody'"], 201, False),
        (["/* leave */ SET shop.tenant = 'nobody'"], 400, True),
        (["/* a /* nested */ comment */ RESET shop.tenant"], 400, True),
        (["SELECT 1; -- leave\nRESET shop.tenant"], 400, True),
        (["DO $$ BEGIN EXECUTE 'RESET shop.tenant'; END $$"], 400, True),
        (["RESET shop.tenant", "SET LOCAL lock_timeout = 500"], 400, True),
        (["SET LOCAL lock_timeout = 500", "SELECT set_config('shop.a', 'b', true)", "RESET shop.tenant"], 400, False),
    ],
)
def test_a_connection_whose_reset_cannot_be_repeated_serves_no_other_request(site, statements, status, is_closed):
    class Charge(IdempotencyMixin, APIView):
        def post(self, request):
            return Response({}, status=status)

        def finalize_response(self, request, response):
            for statement in statements:
                cursor.execute(statement)
            return super().finalize_response(request, response)

    site.add(Charge.as_view())
    with connection.cursor() as cursor:
        connection.close_at = None  # as with CONN_MAX_AGE=None
        cursor.execute("SET shop.tenant = 'acme'")
        assert site.send().status_code == status
        cursor.execute("RESET shop.tenant")
    connection.close_if_unusable_or_obsolete()  # The test client leaves this out.
    assert (connection.connection is None) is is_closed


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")
@pytest.mark.parametrize(
    ("call", "is_closed"),
    [
        (("set_config", ["shop.tenant", "", False]), False),
        (("set_config", ("shop.tenant", None, False)), False),
        (("set_config", ["shop.tenant", "nobody", False]), True),
        ((Identifier("pg_temp", "leave_tenant"),), True),
    ],
)
def test_a_reset_by_callproc_outlasts_a_rollback(site, call, is_closed):
    class Charge(IdempotencyMixin, APIView):
        def post(self, request):
            effect()
            return Response({}, status=503)

        def finalize_response(self, request, response):
            cursor.callproc(*call)
            return super().finalize_response(request, response)

    site.add(Charge.as_view())
    with connection.cursor() as cursor:
        connection.close_at = None  # as with CONN_MAX_AGE=None
        cursor.execute("CREATE OR REPLACE FUNCTION pg_temp.leave_tenant() RETURNS void LANGUAGE sql AS 'RESET ALL'")
        cursor.execute("SET shop.tenant = 'acme'")
        assert (site.send().status_code, rows()) == (503, 0)
    connection.close_if_unusable_or_obsolete()  # The test client leaves this out.
    assert (connection.connection is None) is is_closed
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting('shop.tenant', true); RESET shop.tenant")
        assert not cursor.fetchone()[0]


def test_a_base_class_may_answer_a_read_from_its_cache_whatever_the_policy_needs(site):
    class Cached(ViewSet):
        def dispatch(self, request):
            return HttpResponse("from the cache")

    class Things(IdempotencyMixin, Cached):
        def get_idempotency_policy(self):
            return self.idempotency_policy if self.action == "create" else None

        def list(self, request): ...

    site.add(Things.as_view({"get": "list"}))
    assert site.send(method="GET").content == b"from the cache"
    assert "answered without calling the handler" in str(site.send().exc_info[1]), "but not a write"
