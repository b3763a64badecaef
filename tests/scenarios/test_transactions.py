"""Transactions around a view: those of ATOMIC_REQUESTS, those of the claim, and what blocks that do not fit come to."""

from __future__ import annotations

import contextlib
import itertools
import os
import time
from functools import partial
from importlib import import_module
from types import SimpleNamespace
from unittest.mock import Mock
from uuid import uuid4

import pytest
from django.contrib.auth import login, logout
from django.contrib.auth.models import User
from django.contrib.sessions.backends.db import SessionStore
from django.contrib.sessions.middleware import SessionMiddleware
from django.contrib.sessions.models import Session
from django.core.exceptions import PermissionDenied
from django.db import IntegrityError, OperationalError, connection, connections, transaction
from django.http import JsonResponse
from django.test import RequestFactory
from django.test.utils import CaptureQueriesContext
from django.urls import resolve
from django.utils.decorators import method_decorator
from django.views import View
from psycopg.errors import ConnectionFailure
from rest_framework.decorators import api_view
from rest_framework.exceptions import APIException, NotFound, ValidationError
from rest_framework.permissions import BasePermission
from rest_framework.renderers import JSONRenderer
from rest_framework.response import Response
from rest_framework.views import APIView, exception_handler

from django_idempotency import IdempotencyMode, IdempotencyPolicy, OutcomeRules
from django_idempotency.claims import claim as claims
from django_idempotency.claims.claim import Claim
from django_idempotency.core.errors import Held, InProgress, StoreUnavailable
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.retention import coverage
from django_idempotency.storage.connecting import own_connection
from example_project.payments.models import Transfer
from tests.support import invoices
from tests.support.workshops import commits

from .site import BODY, Handling, assert_replays, effect, problem, records, rows
from .table import answers, api_exception, raises
from .ways import WAYS, Reply, every_framework, function, viewset

pytestmark = pytest.mark.usefixtures("committed")

postgres_only = pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")


END_SESSION = {"mysql": "KILL connection_id()", "postgresql": "SELECT pg_terminate_backend(pg_backend_pid())"}


def end_session():
    with contextlib.suppress(OperationalError), connection.cursor() as cursor:
        cursor.execute(END_SESSION[connection.vendor])


def tells_blocks(call):
    """Which databases the handler finds a transaction open on."""
    return Reply(200, sorted(alias for alias in connections if connections[alias].in_atomic_block))


def commits_early(status, open_again=transaction.atomic):
    """Some views commit in their middle like this."""

    def handle(call):
        block = open_again()
        transaction.atomic().__exit__(None, None, None)
        block.__enter__()
        return answers(status)(call)

    return handle


def nesting_savepoints():
    """With a wrapper around the queries, the savepoint of a claim is an ``atomic()`` block."""
    return connection.execute_wrapper(lambda execute, *query: execute(*query))


class AskingMiddleware(SessionMiddleware):
    """As that of django-hijack, it asks for the session after the view."""

    def process_response(self, request, response):
        assert not request.session.is_empty()
        return super().process_response(request, response)


class TestAtomicRequests:
    """Taken out of it, a view gets the same transactions from us, with a key and without."""

    @pytest.mark.parametrize("on", [True, False], ids=["on", "off"])
    def test_requests_that_no_key_is_looked_at_for(self, site, in_atomic_requests, on):
        in_atomic_requests(on)
        site.add(viewset(Handling(tells_blocks), {"required": False, "methods": ("POST",)}))
        for method, key in [("POST", None), ("PUT", "k"), ("PATCH", None), ("DELETE", "k"), ("GET", "k")]:
            assert site.send(key, method=method).json() == (["default"] if on else []), method

    def test_requests_with_a_key(self, site, in_atomic_requests, mode):
        in_atomic_requests()
        site.add(viewset(Handling(tells_blocks), {"mode": mode}))
        assert site.send().json() == ["default"]

    @every_framework
    def test_without_a_key_a_failure_is_rolled_back(self, site, in_atomic_requests, way):
        in_atomic_requests()
        site.add(way(Handling(raises(RuntimeError)), {"required": False}))
        for key, method in [(None, "POST"), ("k", "PUT"), (None, "GET")]:
            assert site.send(key, method=method).status_code == 500
        assert rows() == 0

    def test_without_a_key_a_refusal_that_is_raised_is_rolled_back(self, site, in_atomic_requests):
        in_atomic_requests()
        site.add(viewset(Handling(raises(lambda: ValidationError("no"))), {"required": False}))
        assert site.send(None).status_code == 400
        assert rows() == 0

    @every_framework
    def test_without_a_key_the_refusal_of_a_function_leaves_the_view(self, site, way):
        """If it became a response, the block around the view would commit the first half, and each retry again."""
        site.add(transaction.atomic(way(Handling(raises(InProgress)), {"required": False})))
        assert site.send(None).exc_info[0] is InProgress
        assert rows() == 0

    def test_without_a_key_a_refusal_that_is_returned_keeps_its_row(self, site, in_atomic_requests):
        in_atomic_requests()
        site.add(viewset(Handling(answers(400)), {"required": False}))
        assert site.send(None).status_code == 400
        assert rows() == 1

    @pytest.mark.wide
    @every_framework
    def test_without_a_key_a_view_may_replace_the_block_of_django(self, site, in_atomic_requests, way):
        in_atomic_requests()
        site.add(way(commits_early(201), {"required": False}))
        assert (site.send(None).status_code, connection.in_atomic_block, rows()) == (201, False, 1)

    def test_a_view_that_the_project_took_out(self, site, case, in_atomic_requests, other):
        in_atomic_requests(True, "default")
        in_atomic_requests(True, "other")
        ours = ("below ours", "above ours")
        for way, where, alias in itertools.product(("function", "view_class", "api_view"), ours, (None, "other")):
            with case(f"{way}, {where}, using={alias}"):
                opt_out = transaction.non_atomic_requests(using=alias) if alias else transaction.non_atomic_requests
                left = ["default" if alias else "other"]
                site.add(opted_out(way, opt_out, before=where == "below ours"))
                assert site.send(None).json() == left
                assert site.send(None, method="GET").json() == left
                # The transaction of a claim is ours, and the project's views never were outside of that.
                assert site.send().json() == sorted({"default", *left})

    def test_a_class_that_the_project_took_out(self, site, in_atomic_requests):
        in_atomic_requests()
        view = viewset(Handling(tells_blocks), {"required": False})
        taken_out = method_decorator(transaction.non_atomic_requests, name="dispatch")(view.cls)
        site.add(taken_out.as_view(view.actions))
        assert site.send(None).json() == []

    def test_views_that_share_a_set_with_ours_keep_their_transaction(self, site, in_atomic_requests, other):
        in_atomic_requests(True, "default")
        in_atomic_requests(True, "other")

        def ordinary(request):
            return function(Handling(tells_blocks), {"required": False}).__wrapped__(request)

        shared = transaction.non_atomic_requests(using="other")(ordinary)
        site.add(idempotent_view(required=False, endpoint="protected")(shared), "protected")
        site.add(shared, "ordinary")
        assert shared._non_atomic_requests == {"other"}
        assert site.send(None, to="/protected/").json() == ["default"]
        assert site.send(None, to="/ordinary/").json() == ["default"]

    def test_views_of_one_class_keep_apart(self, site, in_atomic_requests):
        in_atomic_requests()
        view = viewset(Handling(tells_blocks), {"required": False})
        site.add(transaction.non_atomic_requests(view.cls.as_view(view.actions)), "out")
        site.add(view.cls.as_view(view.actions), "in")
        assert site.send(None, to="/out/").json() == []
        assert site.send(None, to="/in/").json() == ["default"]


def opted_out(way, opt_out, before):
    if not before:
        return opt_out(WAYS[way](Handling(tells_blocks), {"required": False}))
    if way == "api_view":
        view = opt_out(api_view(["GET", "POST"])(lambda request: Response(tells_blocks(None).data)))
        return idempotent(required=False)(view)

    def tell(*args):
        return JsonResponse(tells_blocks(None).data, safe=False)

    view = opt_out(tell) if way == "function" else opt_out(type("V", (View,), {"get": tell, "post": tell}).as_view())
    return idempotent_view(required=False, endpoint="tell")(view)


class SetsTenant(BasePermission):
    """What multi-tenant projects do while they authenticate."""

    def has_permission(self, request, view):
        with connection.cursor() as cursor:
            cursor.execute("SET LOCAL scenario.tenant = 'blue'")
        return True


def tells_tenant(call=None):
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting('scenario.tenant', true)")
        return Reply(200, cursor.fetchone()[0])


def with_hook(view, hook):
    def registering(request):
        transaction.on_commit(hook)
        return view(request)

    return registering


class TestInFrontOfTheView:
    """What a decorator does in the transaction of ATOMIC_REQUESTS is as durable as without protection."""

    @every_framework
    @pytest.mark.parametrize("key", ["k", None, ""], ids=["key", "no key", "malformed key"])
    def test_wrong_pins_are_counted_though_the_key_is_released(self, site, in_atomic_requests, way, key):
        in_atomic_requests()
        view = way(Handling(answers(403)), {})

        def counting(request, **arguments):
            effect("wrong PIN")
            return view(request, **arguments)

        site.add(counting)
        assert site.send(key).status_code in (400, 403)
        assert [each.memo for each in Transfer.objects.all()] == ["wrong PIN"]

    def test_a_failed_save_rolls_it_back_as_without_a_key(self, site, in_atomic_requests):
        in_atomic_requests()
        members = {
            "check_permissions": lambda view, request: effect("a credit"),
            "handle_exception": lambda view, error: Response(status=400),
        }
        site.add(viewset(lambda call: User.objects.create(username="ann"), {"required": False}, **members))
        assert [(site.send(key).status_code, rows()) for key in (None, "k")] == [(400, 0), (400, 0)]

    @pytest.mark.wide
    @every_framework
    @pytest.mark.parametrize(("username", "kept"), [("ann", 0), ("nobody has it", 1)], ids=["failed", "saved"])
    def test_also_if_a_decorator_makes_a_response_of_the_error(self, site, in_atomic_requests, way, username, kept):
        in_atomic_requests()

        def register(call):
            User.objects.create(username=username)
            raise LookupError

        view = way(Handling(register), {})

        def with_errors_as_json(request, **arguments):
            effect("a credit")
            try:
                return view(request, **arguments)
            except (IntegrityError, LookupError):
                return JsonResponse({}, status=400)

        site.add(with_errors_as_json)
        assert (site.send().status_code, rows()) == (400, kept)

    def test_a_function_that_is_busy_in_a_permission_lets_the_client_retry(self, site):
        site.add(viewset(Handling(answers()), {}, check_permissions=Mock(side_effect=InProgress)))
        assert problem(site.send()) == "in-progress"

    def test_its_hooks_run_though_the_key_is_released(self, site, in_atomic_requests):
        """Also if it has sent no statement, so that the transaction looks unused."""
        in_atomic_requests()
        site.add(with_hook(function(Handling(answers(403)), {"scope": lambda request: "ann"}), audit := Mock()))
        assert site.send(user=None).status_code == 403
        assert (audit.call_count, rows()) == (1, 0)

    def test_one_of_its_hooks_that_fails_does_not_replace_a_replay(self, site, in_atomic_requests):
        in_atomic_requests()
        site.add(with_hook(function(Handling(answers()), {}), Mock(side_effect=ConnectionError)))
        first = site.send()
        assert_replays(site.send(), first)

    @postgres_only
    def test_no_success_lacks_its_hooks_if_a_partition_is_missing(self, site, in_atomic_requests, monkeypatch):
        in_atomic_requests()
        site.add(with_hook(function(Handling(answers()), {"scope": lambda request: "ann"}), audit := Mock()))
        monkeypatch.setattr(coverage, "is_covered", Mock(side_effect=[False, True]))
        assert [(site.send(user=None).status_code, audit.call_count) for _ in range(2)] == [(503, 0), (201, 1)]

    def test_without_a_key_its_own_block_is_rolled_back_with_the_view(self, site, in_atomic_requests):
        in_atomic_requests()
        view = viewset(Handling(raises(ValidationError)), {"required": False})

        @transaction.atomic
        def charging_a_fee(request):
            effect("fee")
            return view(request)

        site.add(charging_a_fee)
        assert site.send(None).status_code == 400
        assert rows() == 0

    @pytest.mark.parametrize("error", [ValidationError, InProgress])
    def test_a_one_time_code_is_valid_again_if_the_request_has_to_be_repeated(self, site, in_atomic_requests, error):
        """As without protection, Django rolls back after an exception."""
        in_atomic_requests()

        class UsesCode(BasePermission):
            def has_permission(self, request, view):
                effect("used code")
                return True

        site.add(viewset(Handling(raises(error)), {}, permission_classes=[UsesCode]))
        assert site.send().status_code in (400, 409)
        assert rows() == 0

    @pytest.mark.parametrize("mode", [IdempotencyMode.LEASED, IdempotencyMode.PHASED])
    def test_the_view_does_not_run_if_the_use_of_the_code_is_lost(self, site, in_atomic_requests, monkeypatch, mode):
        in_atomic_requests()

        class UsesCode(BasePermission):
            def has_permission(self, request, view):
                used = effect("used code")
                with contextlib.suppress(IntegrityError):
                    used.save(force_insert=True)
                return True

        handler = Handling(answers())
        site.add(viewset(handler, {"mode": mode}, permission_classes=[UsesCode]))
        monkeypatch.setattr(coverage, "is_covered", Mock(return_value=True))  # as from a process's second request on
        assert (problem(site.send()), handler.entered, rows(), records()) == ("broken-transaction", 0, 0, 0)

    @postgres_only
    def test_if_it_is_lost_with_the_session_the_request_can_be_repeated(self, site, in_atomic_requests, monkeypatch):
        """DatabaseCache catches the error, such as for a throttle."""
        in_atomic_requests()
        policy = {"mode": IdempotencyMode.LEASED}
        site.add(viewset(Handling(answers()), policy, check_throttles=lambda view, request: end_session()))
        monkeypatch.setattr(coverage, "is_covered", Mock(return_value=True))
        assert problem(site.send()) == "store-unavailable"

    def test_a_view_that_has_written_and_calls_a_protected_one_is_refused_with_a_key(self, site, in_atomic_requests):
        """The claim would commit half of what the outer view does."""
        in_atomic_requests()
        pay = function(Handling(answers()), {"required": False})
        calls = {"pay": pay}

        def checkout(request):
            effect("order")
            calls["pay"](request)
            raise LookupError

        site.add(checkout)
        assert [site.send(key).status_code for key in ("k", None)] == [500, 500]
        assert (rows(), records()) == (0, 0)

    def test_a_success_that_a_decorator_makes_of_an_exception_is_not_lost(self, site, in_atomic_requests):
        """Also if the exception says that a database is down, which may be another one."""
        in_atomic_requests()

        def meet_outage(call):
            effect()
            raise OperationalError from ConnectionFailure()

        view = function(Handling(meet_outage), {"required": False})

        def redirecting(request, **arguments):
            try:
                return view(request, **arguments)
            except OperationalError:
                return JsonResponse({})

        site.add(redirecting)
        assert site.send(None).status_code == 200
        assert rows() == 1


@pytest.mark.wide
@postgres_only
class TestSetLocal:
    def begin_again(self, request):
        self.began = getattr(self, "began", 0) + 1
        SetsTenant().has_permission(request, self)

    def test_it_reaches_the_handler_in_atomic_mode(self, site, in_atomic_requests):
        in_atomic_requests()
        handler = Handling(tells_tenant)
        site.add(viewset(handler, {"required": False}, permission_classes=[SetsTenant]))
        for key in ("k", None):
            assert site.send(key).json() == "blue"

    @every_framework
    def test_it_reaches_the_handler_from_a_decorator(self, site, in_atomic_requests, way):
        """Without it, the view would see the rows of all tenants."""
        in_atomic_requests()
        view = way(Handling(tells_tenant), {"required": False})

        def with_tenant(request, **arguments):
            SetsTenant().has_permission(request, view)
            return view(request, **arguments)

        site.add(with_tenant)
        for key, method in [("k", "POST"), (None, "POST"), (None, "GET")]:
            assert site.send(key, method=method).json() == "blue"

    def test_without_a_key_a_decorator_that_catches_an_error_keeps_it(self, site, in_atomic_requests):
        """Otherwise, what it shows instead would be that of all tenants."""
        in_atomic_requests()
        view = function(Handling(raises(LookupError)), {"required": False})

        def shows_another(request):
            SetsTenant().has_permission(request, view)
            with contextlib.suppress(LookupError):
                return view(request)
            return JsonResponse(tells_tenant().data, safe=False)

        site.add(shows_another)
        for method in ("GET", "POST"):
            assert site.send(None, method=method).json() == "blue"

    def test_if_a_partition_is_missing_it_is_not_lost(self, site, in_atomic_requests, monkeypatch):
        in_atomic_requests()
        handler = Handling(tells_tenant)
        site.add(viewset(handler, {}, permission_classes=[SetsTenant]))
        monkeypatch.setattr(coverage, "is_covered", Mock(side_effect=[False, True]))
        assert problem(site.send()) == "store-unavailable"
        assert handler.entered == 0
        assert site.send().json() == "blue"

    def test_in_leased_mode_a_hook_sets_it_again(self, site, in_atomic_requests):
        in_atomic_requests()
        members = {"permission_classes": [SetsTenant], "idempotent_transaction_began": TestSetLocal.begin_again}
        site.add(viewset(Handling(tells_tenant), {"mode": IdempotencyMode.LEASED}, **members))
        assert site.send().json() == "blue"

    def test_in_phased_mode_a_hook_sets_it_again_in_each_phase(self, site, in_atomic_requests):
        in_atomic_requests()

        @operation("transactions.tells_tenant")
        def tell(op):
            first = op.phase("first", lambda: tells_tenant().data)
            return op.finish(lambda: [first, tells_tenant().data])

        members = {"permission_classes": [SetsTenant], "idempotent_transaction_began": TestSetLocal.begin_again}
        site.add(viewset(Handling(lambda call: Reply(tell().status)), {"mode": IdempotencyMode.PHASED}, **members))
        assert site.send().json() == ["blue", "blue"]

    def test_in_leased_mode_it_is_gone_without_the_hook(self, site, in_atomic_requests):
        in_atomic_requests()
        site.add(viewset(Handling(tells_tenant), {"mode": IdempotencyMode.LEASED}, permission_classes=[SetsTenant]))
        assert site.send().json() in ("", None)

    def test_the_exception_handler_and_the_renderer_find_it_after_an_undo(self, site, in_atomic_requests, mode):
        in_atomic_requests()
        seen = []

        def handle_exception(view, error):
            seen.append(tells_tenant().data)
            return super(type(view), view).handle_exception(error)

        members = {
            "permission_classes": [SetsTenant],
            "idempotent_transaction_began": TestSetLocal.begin_again,
            "handle_exception": handle_exception,
        }
        site.add(viewset(Handling(raises(lambda: api_exception(402))), {"mode": mode}, **members))
        assert site.send().status_code == 402
        assert seen == ["blue"]

    def test_the_exception_handler_finds_it_on_another_database_too(self, site, in_atomic_requests, other, mode):
        def choose_tenant(*args):
            with connections[other].cursor() as cursor:
                cursor.execute("SET LOCAL scenario.tenant = 'green'")
            return True

        def handle_exception(view, error):
            with connections[other].cursor() as cursor:
                cursor.execute("SELECT current_setting('scenario.tenant', true)")
                return Response(cursor.fetchone()[0], status=402)

        in_atomic_requests(True, other)
        members = {
            "check_permissions": choose_tenant,
            "idempotent_transaction_began": choose_tenant,
            "handle_exception": handle_exception,
        }
        site.add(viewset(Handling(raises(LookupError)), {"mode": mode}, **members))
        assert site.send().json() == "green"

    def test_what_the_claim_sets_for_itself_is_gone_afterwards(self, site, mode):
        def tells_limits(call):
            with connection.cursor() as cursor:
                cursor.execute("SELECT current_setting('lock_timeout'), current_setting('enable_seqscan')")
                return Reply(200, cursor.fetchone())

        site.add(viewset(Handling(tells_limits), {"mode": mode}))
        assert site.send().json() == ["0", "on"]


@pytest.mark.full
@pytest.mark.parametrize("hook", ["idempotent_transaction_began", "on_commit"])
def test_an_error_of_the_project_during_a_leased_claim_is_no_outage(site, in_atomic_requests, hook):
    """The client would retry a 503 in vain, and the log would advise to migrate the table of keys."""

    def fail(*args):
        raise OperationalError("of the project")  # as MariaDB and SQLite do for a missing column

    in_atomic_requests()
    members = {"check_permissions": lambda *_: transaction.on_commit(fail)} if hook == "on_commit" else {hook: fail}
    site.add(viewset(Handling(answers()), {"mode": IdempotencyMode.LEASED}, **members))
    response = site.send()
    assert (response.status_code, rows(), records()) == (500, 0, 0)
    assert str(response.exc_info[1]) == "of the project"


@pytest.mark.wide
class TestSeveralDatabases:
    def both(self, status):
        def handle(call):
            effect("here")
            Transfer.objects.using("other").create(kind=Transfer.Kind.DEPOSIT, memo="there")
            return Reply(status, {"done": True})

        return handle

    def test_all_of_them_commit(self, site, in_atomic_requests, other, mode):
        in_atomic_requests(True, "default")
        in_atomic_requests(True, "other")
        handler = Handling(self.both(201))
        site.add(viewset(handler, {"mode": mode}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (rows(), handler.entered) == (2, 1)

    @pytest.mark.wide
    def test_one_without_savepoints_is_not_asked_for_one(self, site, in_atomic_requests, other, monkeypatch):
        """MongoDB has none, and takes no SQL at all."""
        in_atomic_requests(True, other)
        monkeypatch.setattr(connections[other].features, "uses_savepoints", False)
        monkeypatch.setattr(connections[other].ops, "savepoint_create_sql", lambda name: "not supported")
        view = viewset(Handling(self.both(201)), {})

        def reading(request):
            Transfer.objects.using(other).count()
            return view(request)

        site.add(reading)
        assert (site.send().status_code, rows()) == (201, 2)

    def test_all_of_them_roll_back(self, site, in_atomic_requests, other, mode):
        in_atomic_requests(True, "default")
        in_atomic_requests(True, "other")
        site.add(viewset(Handling(self.both(400), self.both(500), self.both(201)), {"mode": mode}))
        assert [site.send().status_code for _ in range(2)] == [400, 500]
        assert rows() == 0
        assert site.send().status_code == 201
        assert rows() == 2

    def test_one_that_goes_away_leaves_no_transaction_open(self, site, in_atomic_requests, other, mode, monkeypatch):
        """It would be open in this thread for good, and each later request in it would fail."""

        def handle(call):
            self.both(201)(call)
            connections[other].connection.close()
            monkeypatch.setattr(connections[other], "get_new_connection", Mock(side_effect=OperationalError("refused")))
            raise api_exception(402)

        in_atomic_requests(True, other)
        site.add(viewset(Handling(handle), {"mode": mode}))
        first = site.send()
        assert not connection.in_atomic_block
        assert (first.status_code, rows()) == (402, 0)
        monkeypatch.undo()

    @pytest.mark.parametrize("is_key_lost", [False, True])
    def test_nor_what_an_exception_handler_writes_then(
        self, site, in_atomic_requests, other, mode, is_key_lost, monkeypatch
    ):
        lost, left = ("default", other) if is_key_lost else (other, "default")

        class Charge(IdempotencyMixin, APIView):
            idempotency_policy = IdempotencyPolicy(mode=mode)

            def post(self, request):
                connections[lost].connection.close()
                monkeypatch.setattr(connections[lost], "get_new_connection", Mock(side_effect=OperationalError))
                raise ValidationError

            def handle_exception(self, error):
                Transfer.objects.using(left).create(kind=Transfer.Kind.DEPOSIT)
                return Response({}, status=400)

        in_atomic_requests(True, other)
        site.add(Charge.as_view())
        status = site.send().status_code
        monkeypatch.undo()
        assert (status, rows()) == (503 if is_key_lost else 400, 0)

    @pytest.mark.wide
    def test_a_wrapper_that_refuses_each_statement_leaves_no_transaction_open(self, site, in_atomic_requests, other):
        """A wrapper that limits the queries of a request also refuses the rollback to a savepoint."""

        class ReadsBoth(BasePermission):
            def has_permission(self, request, view):
                return [Transfer.objects.using(alias).count() for alias in ("default", other)] == [0, 0]

        def exceed_limit(call):
            for alias in ("default", other):
                wrappers.enter_context(connections[alias].execute_wrapper(Mock(side_effect=LookupError)))
            effect()

        in_atomic_requests(True, "default")
        in_atomic_requests(True, other)
        site.add(viewset(Handling(exceed_limit), {}, permission_classes=[ReadsBoth]))
        with contextlib.ExitStack() as wrappers:
            assert site.send().status_code == 500
        assert (connection.in_atomic_block, connections[other].in_atomic_block) == (False, False)
        assert (rows(), records()) == (0, 0)

    @pytest.mark.full
    def test_a_refusal_commits_nothing_if_one_of_them_can_only_roll_back(self, site, in_atomic_requests, other, mode):
        def handle(call):
            effect()
            taken = Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT)
            with contextlib.suppress(IntegrityError):
                taken.save(force_insert=True)
            return Reply(409)

        in_atomic_requests(True, other)
        site.add(viewset(Handling(handle), {"mode": mode}))
        assert (site.send().status_code, rows(), records()) == (409, 0, 1)

    @postgres_only
    def test_a_success_is_refused_if_one_of_them_can_only_roll_back(self, site, in_atomic_requests, other, mode):
        """Its COMMIT would roll back without an error, and each retry would get a success that is not there."""

        def handle(call):
            self.both(201)(call)
            with contextlib.suppress(IntegrityError), connections[other].cursor() as cursor:
                cursor.execute("DO $$ BEGIN RAISE SQLSTATE '23505'; END $$")
            return Reply(201)

        in_atomic_requests(True, other)
        site.add(viewset(Handling(handle, self.both(201)), {"mode": mode}))
        assert problem(site.send()) == "broken-transaction"
        assert rows() == 0
        assert site.send().status_code == 201
        assert rows() == 2

    @pytest.mark.full
    @pytest.mark.parametrize("violated", ["default", "third"])
    def test_a_constraint_that_is_checked_at_commit_undoes_all_of_them(
        self, site, in_atomic_requests, other, third, mode, violated
    ):
        """The other one commits first. What it committed would stay, and each retry would add to it."""

        def handle(call):
            Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT)
            nowhere = "00000000-0000-0000-0000-000000000000"
            Transfer.objects.using(violated).create(kind=Transfer.Kind.DEPOSIT, charge_id=nowhere)
            return Reply(201)

        in_atomic_requests(True, other)
        in_atomic_requests(True, third)
        site.add(viewset(Handling(handle, self.both(201)), {"mode": mode}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201
        assert rows() == 2

    def test_keys_live_where_the_effects_do(self, site, other, mode):
        def handle(call):
            Transfer.objects.using("other").create(kind=Transfer.Kind.DEPOSIT)
            return tells_blocks(call)

        handler = Handling(handle)
        site.add(viewset(handler, {"mode": mode, "using": "other"}))
        first = site.send()
        assert first.json() == ["other"]
        assert_replays(site.send(), first)
        assert (rows(), handler.entered) == (1, 1)

    def test_a_callable_finds_the_database_of_a_scope(self, site, other):
        asked = []

        def using(scope):
            asked.append(scope)
            return "other"

        site.add(viewset(Handling(tells_blocks), {"using": using}))
        assert site.send().json() == ["other"]
        assert asked[0].startswith("auth.user:")

    def test_an_alias_that_nobody_looks_after_is_refused(self, site, other, settings):
        settings.IDEMPOTENCY = {"DATABASES": ("default",)}
        handler = Handling(answers())
        site.add(viewset(handler, {"using": "other"}))
        assert site.send().status_code == 500
        assert (handler.entered, records()) == (0, 0)


class TestBlocksOfTheProject:
    def test_its_own_atomic_blocks_work(self, site):
        def handle(call):
            with transaction.atomic():
                effect("kept")
            with contextlib.suppress(LookupError), transaction.atomic():
                effect("dropped")
                raise LookupError
            return Reply(201, {"done": True})

        site.add(viewset(Handling(handle), {}))
        first = site.send()
        assert_replays(site.send(), first)
        assert [each.memo for each in Transfer.objects.all()] == ["kept"]

    def test_a_durable_block_in_the_view_is_refused_loudly(self, site):
        def handle(call):
            with transaction.atomic(durable=True):
                effect()
            return Reply()

        site.add(viewset(Handling(handle, answers()), {}))
        site.client("ann").raise_request_exception = True
        with pytest.raises(RuntimeError, match="durable"):
            site.send()
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    @every_framework
    def test_a_block_around_the_view_is_refused_loudly(self, site, way, mode):
        handler = Handling(answers())
        site.add(transaction.atomic(way(handler, {"mode": mode})))
        site.client("ann").raise_request_exception = True
        with pytest.raises(Exception, match=r"durable|atomic\(\) block"):
            site.send()
        assert (handler.entered, rows(), records()) == (0, 0, 0)

    @pytest.mark.wide
    def test_an_error_before_that_refusal_leaves_no_block_open(self, site, in_atomic_requests):
        """Each later request of the thread would fail."""
        in_atomic_requests()
        site.add(transaction.atomic(viewset(Handling(answers()), {"using": Mock(side_effect=NotFound)})))
        assert (site.send().status_code, connection.atomic_blocks) == (404, [])

    def test_a_view_that_commits_by_itself_cannot(self, site):
        def handle(call):
            effect()
            transaction.commit()
            return Reply()

        site.add(viewset(Handling(handle), {}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)


class TestUndoing:
    def test_the_projects_handler_meets_a_clean_transaction(self, site, settings, in_atomic_requests, mode):
        """What the exception handler of the project writes about a business error is kept with it."""

        def handler(error, context):
            effect("audit")
            return exception_handler(error, context)

        settings.REST_FRAMEWORK = {**settings.REST_FRAMEWORK, "EXCEPTION_HANDLER": handler}
        site.add(viewset(Handling(raises(lambda: api_exception(402))), {"mode": mode}))
        first = site.send()
        assert_replays(site.send(), first)
        assert [each.memo for each in Transfer.objects.all()] == ["audit"]

    @pytest.mark.parametrize("atomic_requests", [True, False], ids=["ATOMIC_REQUESTS", ""])
    def test_a_block_of_that_handler_that_fails_is_not_kept_in_half(
        self, site, settings, in_atomic_requests, mode, atomic_requests
    ):
        in_atomic_requests(atomic_requests)

        def handler(error, context):
            with contextlib.suppress(LookupError), transaction.atomic(savepoint=False):
                effect("half of an audit")
                transaction.on_commit(lambda: effect("its task"))
                raise LookupError
            return exception_handler(error, context)

        settings.REST_FRAMEWORK = {**settings.REST_FRAMEWORK, "EXCEPTION_HANDLER": handler}
        site.add(viewset(Handling(raises(lambda: api_exception(402))), {"mode": mode}))
        first = site.send()
        assert first.status_code == 402
        assert_replays(site.send(), first)
        assert rows() == 0

    def test_a_renderer_may_query_after_the_framework_has_asked_for_a_rollback(self, site, in_atomic_requests, mode):
        class Queries(JSONRenderer):
            def render(self, data, *arguments, **named):
                return super().render({"rows": rows()}, *arguments, **named)

        in_atomic_requests()
        site.add(viewset(Handling(raises(lambda: api_exception(402))), {"mode": mode}, renderer_classes=[Queries]))
        first = site.send()
        assert (first.status_code, first.json()) == (402, {"rows": 0})
        assert_replays(site.send(), first)

    def test_a_database_error_that_the_project_turns_into_a_conflict(self, site, settings, mode):
        def handler(error, context):
            if isinstance(error, IntegrityError):
                error = api_exception(409)
            return exception_handler(error, context)

        def handle(call):
            row = effect()
            Transfer(pk=row.pk, kind=Transfer.Kind.DEPOSIT).save(force_insert=True)

        settings.REST_FRAMEWORK = {**settings.REST_FRAMEWORK, "EXCEPTION_HANDLER": handler}
        handling = Handling(handle)
        site.add(viewset(handling, {"mode": mode}))
        first = site.send()
        assert first.status_code == 409
        assert_replays(site.send(), first)
        assert (rows(), handling.entered) == (0, 1)

    def test_a_validation_error_is_released_whatever_it_is_rendered_as(self, site, settings):
        def handler(error, context):
            response = exception_handler(error, context)
            response.status_code = 409
            return response

        settings.REST_FRAMEWORK = {**settings.REST_FRAMEWORK, "EXCEPTION_HANDLER": handler}
        site.add(viewset(Handling(raises(lambda: ValidationError("no")), answers()), {}))
        assert site.send().status_code == 409
        assert (rows(), records()) == (0, 0)
        assert site.send(body={"corrected": True}).status_code == 201

    def test_a_raised_error_under_a_policy_that_seals_it(self, site):
        class Declined(APIException):
            status_code = 400

        rules = OutcomeRules(by_exception={Declined: "seal"})
        handler = Handling(raises(Declined), answers())
        site.add(viewset(handler, {"outcomes": rules}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (rows(), handler.entered) == (0, 1)

    def test_a_policy_can_release_what_is_usually_recorded(self, site):
        rules = OutcomeRules(by_status={402: "release"})
        site.add(viewset(Handling(answers(402), answers()), {"outcomes": rules}))
        assert site.send().status_code == 402
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_a_callable_decides(self, site):
        asked = []

        def decide(status, exception):
            asked.append((status, exception))
            return "seal" if status == 404 else None

        site.add(viewset(Handling(answers(404), answers()), {"outcomes": OutcomeRules(decide=decide)}))
        first = site.send()
        assert_replays(site.send(), first)
        assert asked == [(404, None)]

    def test_rules_that_fail_have_no_effect(self, site):
        def decide(status, exception):
            raise LookupError

        site.add(viewset(Handling(answers()), {"outcomes": OutcomeRules(decide=decide)}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)


class TestWhatDoesNotReturn:
    @every_framework
    def test_out_of_the_handler_nothing_is_kept(self, site, way, mode):
        site.add(way(Handling(raises(SystemExit), answers()), {"mode": mode}))
        with pytest.raises(SystemExit):
            site.send()
        assert (rows(), records()) == (0, 0)
        assert not connection.in_atomic_block
        assert site.send().status_code == 201

    def test_between_claim_and_handler_no_transaction_is_left_open(self, site, mode, monkeypatch):
        """A time limit can end a request anywhere. In a block that never ends, its thread would commit nothing more."""
        site.add(function(Handling(answers()), {"mode": mode}))
        monkeypatch.setattr(claims.logger, "debug", Mock(side_effect=SystemExit))
        with pytest.raises(SystemExit):
            site.send()
        assert not connection.in_atomic_block
        assert rows() == 0

    def test_nor_right_before_the_claim_ends(self, site, mode, monkeypatch):
        site.add(function(Handling(answers(), answers()), {"mode": mode}))
        with monkeypatch.context() as patched:
            patched.setattr(Claim, "finish", Mock(side_effect=SystemExit))
            with pytest.raises(SystemExit):
                site.send()
        assert not connection.in_atomic_block
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_after_the_commit_the_answer_is_kept(self, site, settings):
        """The client hangs up when all is done and nothing is sent."""
        settings.MIDDLEWARE = [f"{__name__}.HangsUp", *settings.MIDDLEWARE]
        HangsUp.leaves = GeneratorExit
        handler = Handling(answers())
        site.add(viewset(handler, {}))
        with pytest.raises(GeneratorExit):
            site.send()
        again = site.send()
        assert (again.status_code, again.headers["Idempotent-Replayed"]) == (201, "true")
        assert (handler.entered, rows()) == (1, 1)

    def test_a_cancelled_statement_leaves_nothing_but_its_traceback(self, site, mode, caplog):
        if connection.vendor != "postgresql":
            pytest.skip("has no statement_timeout")

        def handle(call):
            effect()
            with connection.cursor() as cursor:
                cursor.execute("SET LOCAL statement_timeout = '10ms'")
                cursor.execute("SELECT pg_sleep(5)")

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert problem(site.send()) == "transaction-conflict"
        assert 'cursor.execute("SELECT pg_sleep(5)")' in caplog.text
        assert [each.levelname for each in caplog.records if each.exc_info] == ["ERROR"], "for an error tracker"
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    @pytest.mark.wide
    @pytest.mark.parametrize(("statement", "status"), [("SELECT pg_sleep(5)", 503), ("SELECT 1 / 0", 500)])
    def test_a_query_in_finally_does_not_hide_whether_a_retry_can_succeed(self, site, mode, statement, status):
        if connection.vendor != "postgresql":
            pytest.skip("Only there, one failed statement breaks the transaction.")

        def handle(call):
            try:
                with connection.cursor() as cursor:
                    cursor.execute(f"SET LOCAL statement_timeout = '100ms'; {statement}")
            finally:
                effect()

        site.add(viewset(Handling(handle), {"mode": mode}))
        assert (site.send().status_code, rows(), records()) == (status, 0, 0)


class HangsUp:
    leaves: type[BaseException] | None = None

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        response = self.get_response(request)
        leaves, HangsUp.leaves = HangsUp.leaves, None
        if leaves is not None:
            raise leaves
        return response


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="has no sessions")
@pytest.mark.parametrize("returned", [422, 201])
@pytest.mark.parametrize("alias", ["default", pytest.param("other", marks=pytest.mark.full)])
def test_a_view_that_hides_the_end_of_its_session_may_be_repeated(
    site, in_atomic_requests, other, mode, alias, returned
):
    """A failover passes. Recorded, its error would be the answer to every retry."""

    def handle(call):
        with contextlib.suppress(OperationalError), transaction.atomic(alias), connections[alias].cursor() as cursor:
            cursor.execute(END_SESSION[connection.vendor])
        return Reply(returned)

    in_atomic_requests(alias == other, other)
    site.add(viewset(Handling(handle, answers()), {"mode": mode}))
    assert problem(site.send()) == "transaction-conflict"
    assert site.send().status_code == 201
    assert rows() == 1


@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="has no sessions")
@pytest.mark.parametrize(("is_lost", "status"), [(True, 503), (False, 500)], ids=["lost", "healthy"])
def test_a_view_that_connects_anew_commits_no_half_of_its_writes(site, mode, is_lost, status):
    def transfer(call):
        effect("debit")
        if is_lost:
            end_session()
        connection.connect()
        effect("credit")
        return Reply(201)

    site.add(function(Handling(transfer), {"mode": mode}))
    assert (site.send().status_code, rows(), records()) == (status, 0, 0)
    assert "connect" not in vars(connections["default"])


@pytest.mark.wide
@pytest.mark.skipif("connection.vendor == 'sqlite'", reason="has no sessions")
@pytest.mark.parametrize("drops_first", [False, True])
def test_nor_does_an_engine_that_connects_anew_during_the_claim(site, drops_first):
    """Some do so after "MySQL server has gone away", and send the statement again, which then commits by itself."""
    cuts = [end_session]

    def connect_anew(execute, sql, params, many, context):
        if cuts and ("idempotency_claim" in sql or "FROM `idempotency_key`" in sql):
            cuts.pop()()
            if drops_first:
                connection.connection = None
            connection.connect()
            context["cursor"].cursor = connection.create_cursor()
        return execute(sql, params, many, context)

    site.add(function(Handling(answers()), {}))
    with connection.execute_wrapper(connect_anew):
        assert (site.send().status_code, rows(), records()) == (503, 0, 0)
    assert "connect" not in vars(connections["default"])
    first = site.send()
    assert_replays(site.send(), first)
    assert (rows(), "connect" in vars(connections["default"])) == (1, False)


@pytest.mark.wide
@pytest.mark.skipif("connection.vendor != 'mysql'", reason="only MariaDB looks a record up in a transaction")
def test_if_it_does_so_after_a_lost_commit_the_client_is_not_told_that_nothing_was_kept(site):
    handler = Handling(answers())

    def connect_anew(execute, sql, *arguments):
        if handler.entered and sql.startswith("SELECT `idempotency_key`"):
            end_session()
            connection.connect()
        return execute(sql, *arguments)

    site.add(function(handler, {}))
    with commits("default", really=True), connection.execute_wrapper(connect_anew):
        assert problem(site.send()) == "outcome-unknown"
    assert (rows(), records()) == (1, 1)


@postgres_only
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_process_that_it_forks_may_connect(site):
    def export(call):
        effect()
        if (child := os.fork()) == 0:
            try:
                connection.connect()
                os._exit(0)
            finally:
                os._exit(1)
        return Reply(201, {"exit": os.waitpid(child, 0)[1]})

    site.add(function(Handling(export), {}))
    assert (site.send().json(), rows()) == ({"exit": 0}, 1)


@pytest.mark.wide
@postgres_only
class TestLockedRow:
    """A view that finds a row locked, as by ``select_for_update(nowait=True)``, and asks the client to try again."""

    def meet_lock(self):
        with transaction.atomic(), connection.cursor() as cursor:
            effect()  # or the lock of a first row, as for a transfer between two accounts
            cursor.execute("DO $$ BEGIN RAISE SQLSTATE '55P03'; END $$")

    def return_refusal(self, call):
        with contextlib.suppress(OperationalError):
            self.meet_lock()
        return Reply(409)

    def raise_refusal(self, call):
        try:
            self.meet_lock()
        except OperationalError:
            raise api_exception(409) from None

    def write_and_return_refusal(self, call):
        effect()
        return self.return_refusal(call)

    @pytest.mark.parametrize("refuse", [return_refusal, raise_refusal])
    def test_its_refusal_is_not_recorded(self, site, mode, refuse):
        site.add(viewset(Handling(partial(refuse, self), answers()), {"mode": mode}))
        assert site.send().status_code == 409
        assert site.send().status_code == 201

    def test_nor_if_the_project_sends_errors_with_status_200(self, site, mode):
        handler = Handling(self.raise_refusal, answers())
        site.add(viewset(handler, {"mode": mode}, handle_exception=lambda view, error: Response({"code": 409})))
        assert site.send().json() == {"code": 409}
        assert site.send().status_code == 201

    @pytest.mark.full
    def test_nor_if_the_view_has_called_a_function_since(self, site, mode):
        def handle(call):
            refusal = self.return_refusal(call)
            invoices.atomic(7)
            return refusal

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert site.send().status_code == 409
        assert site.send().status_code == 201

    @pytest.mark.full
    def test_nor_is_one_that_another_database_is_the_reason_for(self, site, in_atomic_requests, other, mode):
        def handle(call):
            with contextlib.suppress(OperationalError), transaction.atomic(other):
                connections[other].cursor().execute("DO $$ BEGIN RAISE SQLSTATE '55P03'; END $$")
            return Reply(409)

        in_atomic_requests(True, other)
        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert site.send().status_code == 409
        assert site.send().status_code == 201

    def test_what_the_view_has_written_is_undone(self, site, mode):
        site.add(viewset(Handling(self.write_and_return_refusal), {"mode": mode}))
        assert site.send().status_code == 409
        assert (rows(), records()) == (0, 0)


def after_login(view):
    """Begin a new session in front of the view, as ``login()`` does."""

    def logging_in(request):
        request.session.cycle_key()
        return view(request)

    return logging_in


@pytest.mark.wide
class TestSessions:
    def test_what_a_view_writes_to_the_session_survives_a_release(self, site, settings):
        """Saved by the middleware, after the view's transaction has ended: outside the promise, and documented."""
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def handle(call):
            call.django_request.session["tried"] = True
            return Reply(400, {"detail": "no"})

        site.add(viewset(Handling(handle), {}))
        assert site.send().status_code == 400
        assert records() == 0
        assert site.client("ann").session["tried"] is True

    def test_what_a_view_changes_is_there_as_soon_as_its_effect(self, site, settings, mode):
        """A second click gets the recorded response while hooks still run, and its next page reads the session."""
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
        seen = []

        def order(call):
            session = call.django_request.session
            session["cart"] = "empty"
            transaction.on_commit(lambda: seen.append(SessionStore(session.session_key).get("cart")))
            return Reply(201)

        site.add(function(Handling(order), {"mode": mode}))
        assert site.send().status_code == 201
        assert seen == ["empty"]

    @pytest.mark.parametrize(("engine", "factory"), [("db", "rf"), ("cache", "async_rf")])
    def test_a_change_in_place_waits_for_no_middleware_if_each_request_saves(self, request, settings, engine, factory):
        settings.SESSION_ENGINE = f"django.contrib.sessions.backends.{engine}"
        settings.SESSION_SAVE_EVERY_REQUEST = True
        store = import_module(settings.SESSION_ENGINE).SessionStore
        earlier = store()
        earlier["cart"] = ["book"]
        earlier.save()

        @idempotent_view(scope=lambda request: "ann", endpoint="order")
        def order(request):
            request.session["cart"].clear()
            return JsonResponse({}, status=201)

        sent = request.getfixturevalue(factory).post("/", headers={"Idempotency-Key": "k"})
        sent.session = store(earlier.session_key)
        assert order(sent).status_code == 201
        assert store(earlier.session_key)["cart"] == []

    def test_one_that_was_only_read_is_left_to_the_middleware(self, site, settings):
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
        settings.SESSION_SAVE_EVERY_REQUEST = True
        site.add(function(Handling(answers()), {}))
        site.client("ann")
        with CaptureQueriesContext(connection) as sent:
            assert site.send().status_code == 201
        assert sum(query["sql"].startswith("UPDATE") and "django_session" in query["sql"] for query in sent) == 1
        assert records() == 1

    @postgres_only
    def test_the_seal_does_not_wait_for_a_session_that_another_request_has_locked(self, site, settings):
        """That request may wait for a row of this one."""
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def order(call):
            call.django_request.session["cart"] = "empty"
            other.set_autocommit(False)
            other.cursor().execute("SELECT FROM django_session FOR UPDATE")
            transaction.on_commit(other.rollback)
            return Reply(201)

        site.add(function(Handling(order), {}))
        site.client("ann")
        with own_connection("default") as other, CaptureQueriesContext(connection) as sent:
            assert site.send().status_code == 201
        assert sum(query["sql"].startswith('UPDATE "django_session"') for query in sent) == 1  # by the middleware
        assert site.client("ann").session["cart"] == "empty"

    @pytest.mark.mariadb
    def test_nor_for_one_that_a_backup_has_locked(self, site, settings):
        """The backup may wait for a request that waits for a row of this one."""
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def order(call):
            call.django_request.session["cart"] = "empty"
            backup.cursor().execute("LOCK TABLES django_session READ")
            transaction.on_commit(backup.close)
            return Reply(201)

        site.add(function(Handling(order), {}))
        site.client("ann")
        connection.cursor().execute("SET lock_wait_timeout = 30")
        began = time.monotonic()
        with own_connection("default") as backup, contextlib.closing(connection):
            assert site.send().status_code == 201
        assert time.monotonic() - began < 20
        assert site.client("ann").session["cart"] == "empty"

    @pytest.mark.mariadb
    def test_one_that_is_newer_than_the_snapshot_of_the_view_is_worth_a_retry(self, site, settings):
        """From MariaDB 11.6 on, REPEATABLE READ rolls the whole transaction back when it meets such a row."""
        if not connection.mysql_is_mariadb:
            pytest.skip("MySQL writes to such a row without an error")
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def order(call):
            call.django_request.session["cart"] = "empty"
            rows()  # takes the snapshot
            with own_connection("default") as other:
                other.cursor().execute("UPDATE django_session SET expire_date = expire_date + INTERVAL 1 DAY")
            return Reply(201)

        site.add(function(Handling(order), {"mode": IdempotencyMode.LEASED}))
        site.client("ann")
        connection.cursor().execute("SET innodb_snapshot_isolation = ON, tx_isolation = 'REPEATABLE-READ'")
        try:
            assert (problem(site.send()), records()) == ("transaction-conflict", 0)
        finally:
            connection.close()

    def test_an_attempt_that_has_lost_its_key_does_not_change_it(self, site, settings):
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def order(call):
            call.django_request.session["cart"] = "empty"
            IdempotencyKey.objects.update(owner_token=uuid4())  # as a take-over does
            return Reply(201)

        site.add(function(Handling(order), {"mode": IdempotencyMode.LEASED}))
        assert problem(site.send()) == "lease-lost"
        assert "cart" not in site.client("ann").session

    @pytest.mark.parametrize("refusal", [InProgress, Held])
    def test_nor_does_one_that_a_function_asks_to_come_again(self, site, settings, refusal):
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def order(call):
            call.django_request.session["cart"] = "empty"
            raise refusal

        site.add(function(Handling(order), {}))
        assert problem(site.send()) == refusal.slug
        assert "cart" not in site.client("ann").session

    @pytest.mark.parametrize("engine", ["db", "cached_db"])
    def test_one_that_a_view_creates_survives_a_rollback(self, site, settings, mode, engine):
        """As a cart of a guest does, whose card is declined. Otherwise, the middleware answers in place of the view."""
        settings.SESSION_ENGINE = f"django.contrib.sessions.backends.{engine}"

        def decline(call):
            call.django_request.session.create()
            raise api_exception(402)

        def log_in_halfway(call):
            call.django_request.session.cycle_key()
            return Reply(401, {"detail": "the second factor is missing"})

        site.add(viewset(Handling(decline, log_in_halfway), {"mode": mode}))
        for key, status in (("first", 402), ("second", 401)):
            response = site.send(key)
            assert (response.status_code, response.headers["Content-Type"]) == (status, "application/json")
            assert site.client("ann").session.exists(response.cookies["sessionid"].value)

    @pytest.mark.parametrize(
        ("engine", "status", "becomes_guest"),
        [
            ("django.contrib.sessions.backends.db", 403, True),
            ("django.contrib.sessions.backends.db", 503, False),
            ("tests.support.sessions", 403, False),
        ],
    )
    def test_a_logout_survives_a_release(self, site, settings, engine, status, becomes_guest):
        """As after the third wrong PIN. A thief would keep the cookie, and try on."""
        settings.SESSION_ENGINE = engine

        def lock_out(call):
            effect()
            logout(call.django_request)
            call.django_request.session["language"] = "de"
            if becomes_guest:
                call.django_request.session.create()
            return Reply(status)

        site.add(function(Handling(lock_out), {}))
        stolen = site.client("ann").session.session_key
        assert site.send().status_code == status
        assert (rows(), records(), SessionStore().exists(stolen)) == (0, 0, False)

    def test_one_in_a_cookie_keeps_its_content_after_a_release(self, site, settings):
        """Its key is its content, so to delete the old key would clear it."""
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"

        def log_in_halfway(call):
            effect()
            call.django_request.session["factors"] = 1
            call.django_request.session.cycle_key()
            return Reply(401)

        site.add(function(Handling(log_in_halfway), {}))
        assert site.send().status_code == 401
        assert (rows(), site.client("ann").session["factors"]) == (0, 1)

    def test_the_cookie_is_still_valid_if_a_login_ends_in_503(self, site, settings, mode):
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def log_in(call):
            login(call.django_request, User.objects.create(username="bob"))
            return Reply(503)

        site.add(function(Handling(log_in, answers()), {"mode": mode}))
        assert [site.send().status_code for _ in range(2)] == [503, 201]

    def test_one_that_the_authentication_has_found_is_not_taken_for_a_new_one(self, site):
        session = SessionStore()
        session.create()

        def find_session(view, request):
            request._request.session = SessionStore(session.session_key)

        def revoke(call):
            session.delete()
            return Reply(200)

        site.add(viewset(Handling(revoke), {}, check_permissions=find_session))
        assert site.send().status_code == 200
        assert not Session.objects.exists()

    def test_one_that_is_undone_with_its_request_does_not_replace_the_refusal(self, site, settings, in_atomic_requests):
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
        in_atomic_requests()
        site.add(after_login(function(Handling(raises(InProgress), answers()), {})))
        assert problem(site.send()) == "in-progress"
        assert site.send().status_code == 201

    @pytest.mark.wide
    @postgres_only
    def test_nor_the_replay_while_a_partition_is_missing(self, site, settings, in_atomic_requests, monkeypatch):
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
        in_atomic_requests()
        site.add(after_login(function(Handling(answers()), {})))
        first = site.send()
        monkeypatch.setattr(coverage, "is_covered", Mock(return_value=False))
        monkeypatch.setattr(coverage, "make_in_emergency", Mock(side_effect=StoreUnavailable("no right to create it")))
        assert_replays(site.send(), first)

    def test_one_that_a_plain_view_creates_before_it_raises(self, site, settings):
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def refuse(call):
            call.django_request.session.create()
            call.django_request.session["tried"] = True
            raise PermissionDenied

        site.add(function(Handling(refuse), {}))
        assert site.send().status_code == 403

    @pytest.mark.parametrize(("body", "status"), [(BODY, 201), ({"card": "another token"}, 422)])
    def test_a_duplicate_does_not_undo_what_the_first_request_has_changed(self, site, settings, body, status):
        """The duplicate has read the session before it waits, and its middleware saves it after the view."""
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
        settings.SESSION_SAVE_EVERY_REQUEST = True
        usual, own = "django.contrib.sessions.middleware.SessionMiddleware", f"{__name__}.AskingMiddleware"
        settings.MIDDLEWARE = [own if each == usual else each for each in settings.MIDDLEWARE]

        def meanwhile(request):
            """Stands for the first request, which ends while this one waits."""
            request.session["last_seen"] = "now"  # as a middleware does that logs idle people out
            session = SessionStore(request.session.session_key)
            session["cart"] = "empty"
            session.save()
            return "ann"

        site.add(function(Handling(answers()), {"scope": meanwhile}))
        assert site.send().status_code == 201
        session = site.client("ann").session
        session["cart"] = "full"
        session.save()
        duplicate = site.send(body=body)
        assert duplicate.status_code == status
        # It could replace the cookie of the first response, whose view may have logged the user out.
        assert "sessionid" not in duplicate.cookies
        assert site.client("ann").session["cart"] == "empty"

    @pytest.mark.parametrize("before", [True, False])
    def test_one_that_begins_around_a_replay_is_kept(self, site, settings, before):
        """By a login, or before the view if SECRET_KEY has been changed since the session began."""
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
        view = function(Handling(answers()), {"scope": lambda request: "ann"})

        def with_new_session(request):
            if before:
                request.session.cycle_key()
            response = view(request)
            if not before:
                request.session.cycle_key()
            return response

        site.add(with_new_session)
        for _ in range(2):
            assert site.client("ann").session.exists(site.send().cookies["sessionid"].value)

    @pytest.mark.wide
    @postgres_only
    def test_also_if_a_replica_does_not_have_it_yet(self, site, settings, other):
        with connections[other].cursor() as cursor:  # An old snapshot stands for the lag.
            cursor.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.cached_db"
        settings.DATABASE_ROUTERS = [
            SimpleNamespace(db_for_read=lambda model, **_: other if model is Session else None)
        ]
        site.add(after_login(function(Handling(answers()), {})))
        assert ["sessionid" in site.send().cookies for _ in range(2)] == [True, True]

    def test_one_that_a_view_ends_stays_ended(self, site):
        """Also if its key was not in the cookie: applications on telephones send it in a header."""
        session = SessionStore()
        session.create()

        def log_out_everywhere(call):
            Session.objects.all().delete()
            return Reply(200)

        view = function(Handling(log_out_everywhere), {"scope": lambda request: "ann"})

        def with_session(request):
            request.session = SessionStore(session.session_key)
            return view(request)

        site.add(with_session)
        assert site.send().status_code == 200
        assert not session.exists(session.session_key)


def test_authentication_is_looked_at_outside_of_the_claim(site):
    """A permission class that refuses leaves no claim, and what it wrote stays with a key as it does without."""

    class Refuses(BasePermission):
        def has_permission(self, request, view):
            effect("attempt")
            return False

    site.add(viewset(Handling(answers()), {}, permission_classes=[Refuses]))
    assert site.send().status_code == 403
    assert (rows(), records()) == (1, 0)


def test_problem_after_admission_does_not_leave_a_transaction(site, in_atomic_requests):
    in_atomic_requests()
    site.add(viewset(Handling(answers()), {}))
    assert problem(site.send("")) == "malformed-key"
    assert not connection.in_atomic_block


@postgres_only
def test_rows_can_be_locked_while_they_are_gone_through(site, mode):
    """Where the driver seems to be in autocommit, Django makes cursors that outlive a transaction and lock no row."""

    def handle(call):
        effect()
        return Reply(201, {"locked": len(list(Transfer.objects.select_for_update().iterator()))})

    site.add(WAYS["viewset"](Handling(handle), {"mode": mode}))
    assert site.send().json() == {"locked": 1}


def test_a_view_that_another_one_calls_belongs_to_the_transaction_of_that(site, in_atomic_requests):
    """A batch is all or nothing."""

    class Item(IdempotencyMixin, APIView):
        idempotency_policy = IdempotencyPolicy(required=False)
        authentication_classes = permission_classes = ()

        def post(self, request):
            effect()
            if request.data["amount"] > 1:
                raise ValidationError("It is too much.")
            return Response({}, status=201)

    item = Item.as_view()

    def batch(request):
        requests = [
            RequestFactory().post("/", {"amount": amount}, content_type="application/json") for amount in (1, 2)
        ]
        return JsonResponse([item(each).status_code for each in requests], safe=False)

    in_atomic_requests()
    site.add(batch)
    assert site.send(None).json() == [201, 400]
    assert rows() == 0


def test_a_batch_that_resolves_its_items_itself_is_refused_with_a_key(site, in_atomic_requests):
    """The claim of the second item would end the transaction of the first."""
    inner = function(Handling(answers(), answers(400)), {"required": False})

    def batch(request):
        statuses = []
        for headers in ({}, {"Idempotency-Key": "k"}):
            item = RequestFactory().post("/", headers=headers)
            item.user, item.resolver_match = request.user, request.resolver_match
            statuses.append(inner(item).status_code)
        return JsonResponse(statuses, safe=False)

    in_atomic_requests()
    site.add(batch)
    assert site.send(None).status_code == 500
    assert rows() == 0


def test_nor_does_its_first_item_commit_the_transaction_of_the_batch(site, in_atomic_requests):
    inner = function(Handling(answers()), {})

    def batch(request):  # It refers to the view of its item as a decorator would.
        effect("of the batch")
        item = RequestFactory().post("/item/", headers={"Idempotency-Key": "k"})
        item.user, item.resolver_match = request.user, resolve("/item/")
        inner(item)
        raise PermissionDenied

    in_atomic_requests()
    site.add(batch)
    site.add(inner, "item")
    assert (site.send(None).status_code, rows()) == (500, 0)


def test_a_view_that_calls_itself_does_not_end_its_own_claim(site, in_atomic_requests):
    def view(request):
        effect()
        if "again" not in vars(request):
            request.again = True
            protected(request)
            raise RuntimeError
        return JsonResponse({}, status=201)

    protected = idempotent_view(endpoint="again")(view)
    in_atomic_requests()
    site.add(protected)
    assert site.send().status_code == 500
    assert (rows(), records()) == (0, 0)


def test_the_first_database_commits_first_as_with_atomic_requests(site, other, in_atomic_requests):
    committed = []

    def view(request):
        for alias in ("default", other):
            transaction.on_commit(lambda alias=alias: committed.append(alias), using=alias)
        return JsonResponse({})

    in_atomic_requests()
    in_atomic_requests(alias=other)
    site.add(view, "plain")
    site.add(idempotent_view(required=False, endpoint="protected")(view))
    for to in ("/plain/", "/things/"):
        assert site.send(None, to=to).status_code == 200
        assert committed == ["default", other], to
        committed.clear()


def test_a_method_that_a_url_leads_to_uses_the_transaction_of_django(site, in_atomic_requests):
    class Shop:
        @method_decorator(idempotent_view(endpoint="pay"))
        def pay(self, request):
            return JsonResponse({"row": effect().pk})

    in_atomic_requests()
    site.add(Shop().pay)
    first = site.send()
    assert_replays(site.send(), first)
