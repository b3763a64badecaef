"""The transaction of a claim: rollbacks, interruptions, lost connections, locked rows and nested views."""

import contextlib
import os
from functools import partial
from unittest.mock import Mock

import pytest
from django.core.exceptions import PermissionDenied
from django.db import DataError, IntegrityError, OperationalError, connection, connections, transaction
from django.http import JsonResponse
from django.test import RequestFactory
from django.urls import resolve
from rest_framework.exceptions import APIException, NotFound, ValidationError
from rest_framework.permissions import BasePermission
from rest_framework.renderers import JSONRenderer
from rest_framework.response import Response
from rest_framework.views import APIView, exception_handler

from django_idempotency import IdempotencyPolicy, OutcomeRules
from django_idempotency.claims import base as claims
from django_idempotency.claims.base import Claim
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers, api_exception, raises
from tests.acceptance.scenarios.transaction_helpers import END_SESSION, end_session, postgres_only
from tests.acceptance.scenarios.ways import WAYS, Reply, every_framework, function, viewset
from tests.support.databases.claim_queries import is_claim
from tests.support.payments import invoices
from tests.support.payments.workshops import commits

pytestmark = pytest.mark.usefixtures("committed")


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

    @every_framework
    def test_a_durable_block_in_the_view_is_refused_with_a_way_out(self, site, way, mode, caplog):
        def handle(call):
            with transaction.atomic(durable=True):
                effect()
            return Reply()

        site.add(way(Handling(handle, handle, answers()), {"mode": mode}))
        site.client("ann").raise_request_exception = True
        for _ in range(2):
            with pytest.raises(RuntimeError, match=r"cannot be nested.* with a key.* Remove durable=True"):
                site.send()
        assert sum("Remove durable=True" in message for message in caplog.messages) == 1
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
        site.add(viewset(Handling(raises(lambda: api_exception(402))), {"mode": mode, "rollback_on_exception": True}))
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
        assert rows() == (0 if atomic_requests else 1), "the view's own row stays as without a key"
        assert not Transfer.objects.filter(memo__in=["half of an audit", "its task"])

    def test_a_renderer_may_query_after_the_framework_has_asked_for_a_rollback(self, site, in_atomic_requests, mode):
        class Queries(JSONRenderer):
            def render(self, data, *arguments, **named):
                return super().render({"rows": rows()}, *arguments, **named)

        in_atomic_requests()
        site.add(viewset(Handling(raises(lambda: api_exception(402))), {"mode": mode}, renderer_classes=[Queries]))
        first = site.send()
        assert (first.status_code, first.json()) == (402, {"rows": 0})
        assert_replays(site.send(), first)

    @pytest.mark.parametrize("atomic_requests", [True, False], ids=["ATOMIC_REQUESTS", ""])
    def test_a_database_error_that_the_project_turns_into_a_conflict(
        self, site, settings, in_atomic_requests, mode, atomic_requests
    ):
        in_atomic_requests(atomic_requests)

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
        assert (rows(), handling.entered) == (0 if atomic_requests else 1, 1)

    def test_a_validation_error_is_released_whatever_it_is_rendered_as(self, site, settings):
        def handler(error, context):
            response = exception_handler(error, context)
            response.status_code = 409
            return response

        settings.REST_FRAMEWORK = {**settings.REST_FRAMEWORK, "EXCEPTION_HANDLER": handler}
        site.add(viewset(Handling(raises(lambda: ValidationError("no")), answers()), {"rollback_on_exception": True}))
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
        assert site.send(body={"corrected": True}).status_code == 422
        assert (rows(), handler.entered) == (1, 1)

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

    def test_an_exit_right_before_the_claim_ends_leaves_no_transaction_open(self, site, mode, monkeypatch):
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


def catch_time_out():
    with contextlib.suppress(OperationalError), connection.cursor() as cursor:
        cursor.execute("SET LOCAL statement_timeout = '50ms'")
        cursor.execute("INSERT INTO auth_group (name) SELECT 'late' FROM pg_sleep(5)")


@pytest.mark.wide
@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="has no statement_timeout")
class TestCaughtTimeOut:
    @pytest.mark.parametrize("is_request_atomic", [False, True])
    @pytest.mark.parametrize("writes_again", [False, True])
    def test_the_client_may_retry_and_the_log_has_the_advice(
        self, site, in_atomic_requests, mode, writes_again, is_request_atomic, caplog
    ):
        def handle(call):
            effect()
            catch_time_out()
            if writes_again:
                effect()
            return Reply(201, {})

        in_atomic_requests(is_request_atomic)
        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert (problem(site.send()), rows(), records()) == ("transaction-conflict", 0, 0)
        assert any("statement_timeout" in each and "atomic() block" in each for each in caplog.messages)
        assert (site.send().status_code, rows()) == (201, 1)

    def test_one_in_a_block_of_its_own_does_not_hide_a_later_error_that_lasts(self, site, mode):
        def handle(call):
            with transaction.atomic():
                catch_time_out()
                transaction.set_rollback(True)
            with contextlib.suppress(DataError), connection.cursor() as cursor:
                cursor.execute("SELECT 1 / 0")
            return Reply(201, {})

        site.add(viewset(Handling(handle), {"mode": mode}))
        assert problem(site.send()) == "broken-transaction"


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
def test_an_engine_that_reconnects_during_the_claim_commits_no_half_of_the_writes(site, drops_first):
    """Some do so after "MySQL server has gone away", and send the statement again, which then commits by itself."""
    cuts = [end_session]

    def connect_anew(execute, sql, params, many, context):
        if cuts and (is_claim(sql) or "FROM `idempotency_key`" in sql):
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
def test_the_outcome_is_unknown_if_an_engine_reconnects_after_a_lost_commit(site):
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

    def test_the_refusal_is_not_recorded_if_the_project_sends_errors_with_status_200(self, site, mode):
        handler = Handling(self.raise_refusal, answers())
        site.add(viewset(handler, {"mode": mode}, handle_exception=lambda view, error: Response({"code": 409})))
        assert site.send().json() == {"code": 409}
        assert site.send().status_code == 201

    @pytest.mark.full
    def test_the_refusal_can_be_corrected_if_the_view_has_called_a_function_since(self, site, mode):
        def handle(call):
            refusal = self.return_refusal(call)
            invoices.atomic(7)
            return refusal

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.status_code, rows()) == (409, 1)
        assert site.send(body={"corrected": True}).status_code == 201

    @pytest.mark.full
    def test_a_refusal_that_another_database_has_caused_is_not_recorded(self, site, in_atomic_requests, other, mode):
        def handle(call):
            with contextlib.suppress(OperationalError), transaction.atomic(other):
                connections[other].cursor().execute("DO $$ BEGIN RAISE SQLSTATE '55P03'; END $$")
            return Reply(409)

        in_atomic_requests(True, other)
        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert site.send().status_code == 409
        assert site.send().status_code == 201

    def test_what_the_view_has_written_stays_and_is_not_written_again(self, site, mode):
        site.add(viewset(Handling(self.write_and_return_refusal), {"mode": mode}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.status_code, rows(), records()) == (409, 1, 1)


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


def test_the_first_item_of_a_batch_does_not_commit_the_transaction_of_the_batch(site, in_atomic_requests):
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
