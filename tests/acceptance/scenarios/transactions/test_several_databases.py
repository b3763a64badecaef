"""The transactions of a view that uses several databases."""

import contextlib
from unittest.mock import Mock

import pytest
from django.db import IntegrityError, OperationalError, connection, connections, transaction
from django.http import JsonResponse
from rest_framework.exceptions import ValidationError
from rest_framework.permissions import BasePermission
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import RELEASING, answers, api_exception
from tests.acceptance.scenarios.transaction_helpers import postgres_only, tells_blocks
from tests.acceptance.scenarios.ways import Reply, viewset

pytestmark = pytest.mark.usefixtures("committed")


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

    def test_all_of_them_keep_the_writes_of_a_returned_refusal(self, site, in_atomic_requests, other, mode):
        in_atomic_requests(True, "default")
        in_atomic_requests(True, "other")
        site.add(viewset(Handling(self.both(400), self.both(201)), {"mode": mode}))
        first = site.send()
        assert_replays(site.send(), first)
        assert (first.status_code, rows()) == (400, 2)
        assert (site.send(body={"corrected": True}).status_code, rows()) == (201, 4)

    def test_all_of_them_roll_back(self, site, in_atomic_requests, other, mode):
        in_atomic_requests(True, "default")
        in_atomic_requests(True, "other")
        site.add(
            viewset(Handling(self.both(400), self.both(500), self.both(201)), {"mode": mode, "outcomes": RELEASING})
        )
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
    def test_the_writes_of_an_exception_handler_stay_unless_the_database_of_the_key_has_gone_away(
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
        assert (status, rows()) == ((503, 0) if is_key_lost else (400, 1))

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


def test_a_connection_that_the_handler_has_closed_is_left_closed(site, other):
    """After a 400, that connection is asked whether ``abs`` is a stored function, which might have written."""

    def handle(call):
        with contextlib.closing(temporary), temporary.cursor() as cursor:
            cursor.execute("SELECT abs(-1)")
        return Reply(400)

    with contextlib.closing(connections.create_connection(other)) as temporary:
        site.add(viewset(Handling(handle), {}))
        assert (site.send().status_code, temporary.connection) == (400, None)
