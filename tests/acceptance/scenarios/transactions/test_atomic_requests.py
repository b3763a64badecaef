"""Protected views under ``ATOMIC_REQUESTS``, and the queries that run before the view."""

import contextlib
import itertools
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import User
from django.db import IntegrityError, OperationalError, connection, connections, transaction
from django.http import JsonResponse
from django.utils.decorators import method_decorator
from django.views import View
from psycopg.errors import ConnectionFailure
from rest_framework.decorators import api_view
from rest_framework.exceptions import ValidationError
from rest_framework.permissions import BasePermission
from rest_framework.response import Response

from django_idempotency import IdempotencyMode
from django_idempotency.core.errors import InProgress
from django_idempotency.drf import idempotent
from django_idempotency.http import idempotent_view
from django_idempotency.operations import operation
from django_idempotency.storage.retention import coverage
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import RELEASING, answers, api_exception, raises
from tests.acceptance.scenarios.transaction_helpers import end_session, postgres_only, tells_blocks
from tests.acceptance.scenarios.ways import WAYS, Reply, every_framework, function, viewset
from tests.support.sites.opting_out import opt_out_by_wrapper

pytestmark = pytest.mark.usefixtures("committed")


def commits_early(status, open_again=transaction.atomic):
    """Some views commit in their middle like this."""

    def handle(call):
        block = open_again()
        transaction.atomic().__exit__(None, None, None)
        block.__enter__()
        return answers(status)(call)

    return handle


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

    @pytest.mark.parametrize("wraps", [False, pytest.param(True, marks=pytest.mark.wide)], ids=["installed", "wrapper"])
    def test_a_view_that_the_project_took_out(self, site, case, in_atomic_requests, other, monkeypatch, wraps):
        if wraps:
            opt_out_by_wrapper(monkeypatch)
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

    @pytest.mark.wide
    def test_idempotent_refuses_to_lose_an_atomic_below_non_atomic_requests(self, monkeypatch):
        opt_out_by_wrapper(monkeypatch)
        view = transaction.atomic(api_view(["POST"])(lambda request: Response()))
        with pytest.raises(TypeError, match="directly above @api_view"):
            idempotent(transaction.non_atomic_requests(view))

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
        view = way(Handling(answers(403)), {"outcomes": RELEASING})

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
    def test_a_failed_save_rolls_back_even_if_a_decorator_makes_a_response_of_the_error(
        self, site, in_atomic_requests, way, username, kept
    ):
        in_atomic_requests()

        def register(call):
            User.objects.create(username=username)
            raise LookupError

        view = way(Handling(register), {})

        def with_errors_as_json(request, **arguments):
            effect("a credit")
            try:
                return view(request, **arguments)
            except IntegrityError, LookupError:
                return JsonResponse({}, status=400)

        site.add(with_errors_as_json)
        assert (site.send().status_code, rows()) == (400, kept)

    def test_a_function_that_is_busy_in_a_permission_lets_the_client_retry(self, site):
        site.add(viewset(Handling(answers()), {}, check_permissions=Mock(side_effect=InProgress)))
        assert problem(site.send()) == "in-progress"

    def test_its_hooks_run_though_the_key_is_released(self, site, in_atomic_requests):
        """Also if it has sent no statement, so that the transaction looks unused."""
        in_atomic_requests()
        view = function(Handling(answers(403)), {"scope": lambda request: "ann", "outcomes": RELEASING})
        site.add(with_hook(view, audit := Mock()))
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


def test_a_method_that_a_url_leads_to_uses_the_transaction_of_django(site, in_atomic_requests):
    class Shop:
        @method_decorator(idempotent_view(endpoint="pay"))
        def pay(self, request):
            return JsonResponse({"row": effect().pk})

    in_atomic_requests()
    site.add(Shop().pay)
    first = site.send()
    assert_replays(site.send(), first)
