"""The database of the keys cannot be used: a clear answer, nothing runs, and nothing of ours is told to the client."""

import gc
import os
import select
import socket
import sys
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from operator import attrgetter
from unittest.mock import patch

import pytest
from django.contrib.auth import SESSION_KEY
from django.db import DataError, OperationalError, close_old_connections, connection, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
from django.db.transaction import TransactionManagementError
from django.http import HttpResponse
from rest_framework.exceptions import APIException, ValidationError
from rest_framework.renderers import JSONRenderer
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import IdempotencyPolicy
from django_idempotency.core.errors import StoreUnavailable, TransactionConflict
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.operations import operation
from django_idempotency.storage.postgres import PostgresStore
from django_idempotency.transactions.connecting import own_connection
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import Handling, effect, problem, records, rows
from tests.acceptance.scenarios.table import answers, raises
from tests.acceptance.scenarios.ways import Reply, every_framework, function, viewset
from tests.support.sites.modes import LEASED
from tests.support.timing.waiting import eventually

pytestmark = pytest.mark.usefixtures("committed")
postgres_only = pytest.mark.skipif("connection.vendor != 'postgresql'", reason="speaks PostgreSQL")


def assert_unavailable(response):
    assert (response.status_code, problem(response)) == (503, "store-unavailable")
    assert int(response.headers["Retry-After"]) >= 1
    text = response.content.decode() + str(dict(response.items()))
    settings = connection.settings_dict
    for secret in ("SELECT", "idempotency_", "127.0.0.1", "secret", "psycopg", str(settings["NAME"]), "a-key", "port"):
        assert secret not in text, secret


@pytest.fixture
def away(monkeypatch, settings):
    """An alias whose database does not answer."""
    database = {
        **connections["default"].settings_dict,
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": "1",
        "PASSWORD": "a secret of the project",
        "ATOMIC_REQUESTS": False,
        "OPTIONS": {},  # those of SQLite would be refused
    }
    monkeypatch.setitem(settings.DATABASES, "away", database)
    settings.IDEMPOTENCY = {"DATABASES": ("default", "away")}
    yield "away"
    connections["away"].close()
    del connections["away"]


@contextmanager
def database_down():
    connection.close()
    with pytest.MonkeyPatch.context() as patched:
        patched.setitem(connection.settings_dict, "PORT", "1")
        yield


class TestOutOfReach:
    def test_nothing_answers(self, site, away, mode):
        handler = Handling(answers())
        site.add(viewset(handler, {"mode": mode, "using": away}))
        assert_unavailable(site.send())
        assert (handler.entered, rows()) == (0, 0)

    def test_requests_without_a_key_do_not_need_it(self, site, away):
        site.add(viewset(Handling(answers()), {"required": False, "using": away}))
        assert site.send(None).status_code == 201
        assert site.send(method="GET").status_code == 201

    def test_what_is_refused_without_it_is_refused_so(self, site, away):
        site.add(viewset(Handling(answers()), {"using": away}))
        assert problem(site.send("")) == "malformed-key"

    @postgres_only
    @every_framework
    def test_while_it_is_asked_who_calls(self, site, way, caplog):
        handler = Handling(answers())
        site.add(way(handler, {}))
        site.client("ann")
        with database_down():
            assert_unavailable(site.send())
            assert "Connection refused" in caplog.text
            assert site.send(method="GET").status_code == 500, "which the project's own error is"
        assert handler.entered <= 1
        assert site.send().status_code == 201

    @postgres_only
    @pytest.mark.parametrize("catches_all", [True, False], ids=["by an exception handler", "by saving each session"])
    def test_the_project_does_not_make_500_of_it(self, site, settings, catches_all):
        own = {"get_exception_handler": lambda view: lambda *_: Response(status=500)} if catches_all else {}
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
        settings.SESSION_SAVE_EVERY_REQUEST = not catches_all
        site.add(viewset(Handling(answers()), {}, **own))
        site.client("ann")
        with database_down():
            assert_unavailable(site.send())

    @postgres_only
    def test_a_middleware_may_read_the_session_after_the_view(self, site, monkeypatch, settings):
        def handle(call):
            patched.setitem(connection.settings_dict, "PORT", "1")
            connection.cursor().execute("SELECT pg_terminate_backend(pg_backend_pid())")

        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"
        site.add(viewset(handle, {}))
        with monkeypatch.context() as patched:
            response = site.send()
            assert (response.status_code, SESSION_KEY in response.wsgi_request.session) == (503, True)

    @postgres_only
    def test_the_transaction_of_atomic_requests_cannot_be_rolled_back(self, site, monkeypatch, in_atomic_requests):
        def go_down(view, request):
            patched.setitem(connection.settings_dict, "PORT", "1")
            connection.cursor().execute("SELECT pg_terminate_backend(pg_backend_pid())")

        in_atomic_requests()
        site.add(viewset(Handling(answers()), {}, check_throttles=go_down))
        with monkeypatch.context() as patched:
            assert_unavailable(site.send())

    @postgres_only
    def test_while_the_user_of_a_session_is_compared_in_a_scope_of_the_project(self, site):
        site.add(idempotent_view(endpoint="pay", scope=lambda request: "partner")(lambda request: HttpResponse()))
        site.client("ann")
        with database_down():
            assert_unavailable(site.send())

    @postgres_only
    def test_while_the_key_is_looked_up(self, site):
        site.add(anonymous(Handling(answers()), key=lambda request: f"order-{rows()}"))
        with database_down():
            assert_unavailable(site.send(None, user=None))

    @postgres_only
    def test_it_is_counted_while_the_caller_is_authenticated(self, site, heard):
        site.add(viewset(Handling(answers()), {"endpoint": "pay"}))
        site.client("ann")
        with database_down():
            assert_unavailable(site.send())
        assert [(each["outcome"].value, each["endpoint"]) for each in heard.all] == [("unavailable", "pay:create:POST")]

    @postgres_only
    def test_while_the_database_of_a_tenant_is_looked_up(self, site):
        site.add(anonymous(Handling(answers()), using=lambda scope: "other" if rows() else "default"))
        with database_down():
            assert_unavailable(site.send(user=None))
            with pytest.raises(StoreUnavailable):
                once(key="{order}", name="tests.of_a_tenant", using=lambda scope: rows())(lambda order: None)(7)

    @postgres_only
    @pytest.mark.parametrize("caller", ["request.user", "account"])
    def test_while_the_policy_depends_on_who_calls(self, site, caller):
        def authenticate(view, request):
            view.account = request.user

        def policy(view):
            return IdempotencyPolicy(required=attrgetter(caller)(view).is_staff)

        site.add(viewset(Handling(answers()), {}, get_idempotency_policy=policy, perform_authentication=authenticate))
        site.client("ann")
        with database_down():
            assert_unavailable(site.send())
            assert site.send(method="MADE-UP").status_code == 500, (
                "or each such name would be an endpoint in the counts"
            )

    @postgres_only
    @pytest.mark.wide
    @pytest.mark.parametrize(
        "asking",
        [
            {"get_renderers": lambda view: [JSONRenderer()] if view.request.user else []},
            # The REST framework reads this one before the view has its headers.
            {"allowed_methods": property(lambda view: ["POST"] if view.request.user else [])},
        ],
        ids=["renderers", "methods"],
    )
    def test_while_the_view_asks_who_calls_for_the_refusal_too(self, site, asking):
        site.add(viewset(Handling(answers()), {}, **asking))
        site.client("ann")
        with database_down():
            assert_unavailable(site.send())

    @postgres_only  # closing it ends a database in memory
    def test_the_only_database_there_is(self, site, monkeypatch, mode):
        handler = Handling(answers())
        site.add(anonymous(handler, mode=mode))
        site.client(None)
        connection.close()

        def refuse(self):
            raise OperationalError("connection to server at 127.0.0.1, port 5432 failed, secret")

        with monkeypatch.context() as patched:
            patched.setattr(BaseDatabaseWrapper, "connect", refuse)
            assert_unavailable(site.send(user=None))
        assert handler.entered == 0
        assert site.send(user=None).status_code == 201


def anonymous(handler, **policy):
    """A view that asks no database who its caller is."""
    return function(handler, {"scope": lambda request: "everybody here", **policy})


@contextmanager
def changed(forth, back):
    with connection.cursor() as cursor:
        cursor.execute(forth)
    try:
        yield
    finally:
        with connection.cursor() as cursor:
            cursor.execute(back)
        # The package remembers the isolation level of a session, and the next test may have the same one.
        connection.close()


@pytest.mark.full
@postgres_only
class TestNotAsMigrated:
    MISSING = {  # noqa: RUF012
        "table": (
            "ALTER TABLE idempotency_key RENAME TO scenario_key",
            "ALTER TABLE scenario_key RENAME TO idempotency_key",
        ),
        "partition of the claims": (
            "ALTER TABLE idempotency_key_in_flight RENAME TO scenario_in_flight",
            "ALTER TABLE scenario_in_flight RENAME TO idempotency_key_in_flight",
        ),
        "functions of migration 0003 that claim and read": (
            (
                "ALTER FUNCTION idempotency_claim_v2 RENAME TO scenario_claim; "
                "ALTER FUNCTION idempotency_record_v2 RENAME TO scenario_record"
            ),
            (
                "ALTER FUNCTION scenario_claim RENAME TO idempotency_claim_v2; "
                "ALTER FUNCTION scenario_record RENAME TO idempotency_record_v2"
            ),
        ),
        "function that seals": (
            "ALTER FUNCTION idempotency_seal_v1 RENAME TO scenario_seal",
            "ALTER FUNCTION scenario_seal RENAME TO idempotency_seal_v1",
        ),
    }

    def test_without_a_table_or_a_function(self, site, case, mode):
        for missing, renaming in self.MISSING.items():
            with case(missing):
                site.add(viewset(Handling(answers()), {"mode": mode}))
                with changed(*renaming):
                    assert_unavailable(site.send())
                    assert rows() == 0
                assert records() == 0
                assert site.send().status_code == 201

    @pytest.mark.parametrize("right", ["SELECT", "INSERT, UPDATE, DELETE"], ids=["to read", "to write"])
    def test_without_the_right(self, site, mode, right):
        handler = Handling(lambda call: Reply(201, {"done": True}))
        site.add(anonymous(handler, mode=mode))
        assert site.send("warm", user=None).status_code == 201
        tables = "idempotency_key, idempotency_key_in_flight"
        # Roles are the server's, and other processes test on databases beside this one.
        nobody = f'"nobody of {connection.settings_dict["NAME"]}"'
        with ExitStack() as stack:
            stack.enter_context(changed(f"CREATE ROLE {nobody}", f"DROP ROLE {nobody}"))
            stack.enter_context(changed(f"GRANT ALL ON {tables} TO {nobody}", f"REVOKE ALL ON {tables} FROM {nobody}"))
            with connection.cursor() as cursor:
                cursor.execute(f"REVOKE {right} ON {tables} FROM {nobody}")
            stack.enter_context(changed(f"SET ROLE {nobody}", "RESET ROLE"))
            assert_unavailable(site.send(user=None))
        assert (handler.entered, records()) == (1, 1)
        assert site.send(user=None).status_code == 201

    def test_locked_by_a_migration_it_is_an_outage_and_no_rival(self, site, mode):
        handler = Handling(answers())
        site.add(viewset(handler, {"mode": mode, "max_wait": timedelta(milliseconds=50)}))
        with own_connection("default") as migration:
            migration.set_autocommit(False)
            migration.cursor().execute("LOCK TABLE idempotency_key IN ACCESS EXCLUSIVE MODE")
            assert_unavailable(site.send())
            migration.rollback()
        assert handler.entered == 0
        assert site.send().status_code == 201

    def test_an_isolation_under_which_a_claim_can_be_doubled(self, site, mode):
        handler = Handling(answers())
        site.add(viewset(handler, {"mode": mode}))
        with changed("SET default_transaction_isolation = 'repeatable read'", "RESET default_transaction_isolation"):
            if mode.name == "ATOMIC":
                assert_unavailable(site.send())
                assert (handler.entered, rows()) == (0, 0)
            else:
                assert site.send().status_code == 201


def hang_up(pid=None):
    """The server ends the session of the request, as an administrator or a fail-over does."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        (pid,) = cursor.fetchone()
    with own_connection("default") as administrator, administrator.cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(%s, 5000)", (pid,))


def fall_silent():
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL idle_in_transaction_session_timeout = '20ms'")
    eventually(lambda: ended(connection.connection), "the server has ended the session")


def ended(driver):
    """Whether the server has said something that nobody has read."""
    return select.select([driver.fileno()], [], [], 0)[0]


def cut_off():
    end = socket.socket(fileno=os.dup(connection.connection.fileno()))
    end.shutdown(socket.SHUT_RDWR)
    end.close()


@pytest.mark.wide
@postgres_only
class TestGoneMeanwhile:
    @pytest.fixture(autouse=True)
    def _collect_killed_connections(self):
        """A connection that is dropped unclosed must fail the test that has ended its session, and no later one."""
        yield
        gc.collect()

    def test_the_session_ends_and_the_handler_fails_of_it(self, site, mode):
        def handle(call):
            effect()
            hang_up()
            return Reply(201, {"row": str(effect().pk)})

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert site.send().status_code in (500, 503)
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_a_base_class_repeats_the_handler_when_the_database_is_back(self, site, mode):
        outage, is_due = ExitStack(), iter([True])

        class Repeating(APIView):
            def dispatch(self, request):
                with outage, suppress(OperationalError):
                    return super().dispatch(request)
                return super().dispatch(request)

            def post(self, request):
                if next(is_due, False):
                    hang_up()
                    outage.enter_context(patch.dict(connection.settings_dict, PORT="1"))
                effect()
                return Response(status=201)

        class Charges(IdempotencyMixin, Repeating):
            idempotency_policy = IdempotencyPolicy(mode=mode)

        site.add(Charges.as_view())
        assert (problem(site.send()), rows()) == ("transaction-conflict", 0)
        assert (site.send().status_code, rows()) == (201, 1)

    @pytest.mark.parametrize("ending", ["pg_terminate_backend", "pg_cancel_backend"])
    @every_framework
    def test_copy_fails_with_an_error_that_django_does_not_wrap(self, site, way, ending):
        def handle(call):
            query = f"SELECT {ending}(pg_backend_pid()), pg_sleep(5)"
            with connection.cursor() as cursor, cursor.copy(f"COPY ({query}) TO STDOUT") as rows_of_query:
                list(rows_of_query)

        site.add(way(Handling(handle, answers()), {}))
        assert problem(site.send()) == "transaction-conflict"
        assert site.send().status_code == 201

    def test_the_session_ends_with_an_error_that_no_retry_gets_past(self, site):
        """MariaDB ends it for a row that is too large. A 503 would hide that error."""

        def handle(call):
            hang_up()
            with pytest.raises(OperationalError):
                effect()
            raise DataError("too large")

        site.add(viewset(Handling(handle), {}))
        assert (site.send().exc_info[0], records()) == (DataError, 0)

    @pytest.mark.full
    @pytest.mark.parametrize(
        ("kind", "arguments"),
        [("InterfaceError", (0, "")), ("InternalError", ("received 2 results",))],
        ids=["PyMySQL", "psycopg behind PgBouncer"],
    )
    def test_the_session_ends_and_the_driver_raises_an_error_of_its_own(self, site, kind, arguments):
        def handle(call):
            hang_up()
            with pytest.raises(OperationalError):
                rows()
            with connection.wrap_database_errors:
                raise getattr(connection.Database, kind)(*arguments)

        site.add(viewset(Handling(handle), {}))
        assert problem(site.send()) == "transaction-conflict"

    def test_the_session_ends_and_the_handler_does_not_notice(self, site, mode):
        def handle(call):
            row = effect()
            hang_up()
            return Reply(201, {"row": str(row.pk)})

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        response = site.send()
        assert (response.status_code, problem(response)) == (503, "transaction-conflict")
        assert int(response.headers["Retry-After"]) >= 1
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    def test_the_session_ends_and_the_handler_raises_a_refusal(self, site, mode):
        """Its response is not recorded, because the exception handler did not have the session of the view."""

        class Declined(APIException):
            status_code = 402

        def handle(call):
            hang_up()
            raise Declined

        site.add(viewset(Handling(handle), {"mode": mode}))
        assert (problem(site.send()), records()) == ("transaction-conflict", 0)

    def test_the_session_ends_and_the_project_makes_400_of_every_error(self, site, mode):
        def handle(call):
            hang_up()
            with pytest.raises(OperationalError):
                effect()
            return Reply(400)

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        assert problem(site.send()) == "transaction-conflict"
        assert site.send().status_code == 201

    def test_the_session_ends_before_that_of_the_browser_is_saved(self, site, settings):
        settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"

        def handle(call):
            call.django_request.session["cart"] = "empty"
            hang_up()
            return Reply(201)

        site.add(viewset(Handling(handle), {}))
        assert problem(site.send()) == "transaction-conflict"

    @pytest.mark.parametrize("how", ["silent for too long", "cut off"])
    def test_the_session_ends_by_a_timeout_or_a_broken_line(self, site, mode, how, caplog):
        def handle(call):
            row = effect()
            fall_silent() if how == "silent for too long" else cut_off()
            return Reply(201, {"row": str(row.pk)})

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        with caplog.at_level("INFO", "django_idempotency"):
            response = site.send()
        assert (response.status_code, problem(response)) == (503, "transaction-conflict")
        assert "is released." in caplog.text
        assert "was rolled back by the database" in caplog.text
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    @pytest.mark.full
    @pytest.mark.parametrize("end", ["pg_terminate_backend", "pg_cancel_backend"])
    def test_the_claim_is_committed_and_not_confirmed(self, site, monkeypatch, end):
        """Its key must not stay taken until the lease ends."""
        claim_and_begin = PostgresStore.claim_and_begin

        def claim_and_end(*arguments, **named):
            monkeypatch.setattr(PostgresStore, "claim_and_begin", claim_and_begin)
            claim_and_begin(*arguments, **named)
            return connection.cursor().execute(f"SELECT {end}(pg_backend_pid()), pg_sleep(60)")

        monkeypatch.setattr(PostgresStore, "claim_and_begin", claim_and_end)
        site.add(viewset(Handling(answers()), {"mode": LEASED}))
        assert_unavailable(site.send())
        assert site.send().status_code == 201

    def test_with_all_others_of_its_pool(self, site, mode):
        """A restart ends them too, and a pool without health checks hands them out all the same."""

        def hang_up_again(connection, **_):
            if connection is pooled:
                hang_up()

        def handle(call):
            connection_created.connect(hang_up_again)
            hang_up()
            return Reply(400, {})

        pooled = connections["default"]
        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        try:
            site.send()
        finally:
            connection_created.disconnect(hang_up_again)
            connection.close()
        assert records() == 0, "the key is free at once, and not when its lease ends"

    def test_a_handler_that_closes_its_connection(self, site, mode):
        """``close_old_connections`` and friends, called where they should not be."""

        def handle(call):
            effect()
            connection.close()
            return Reply(201, {"done": True})

        site.add(viewset(Handling(handle, answers()), {"mode": mode}))
        response = site.send()
        assert (response.status_code, problem(response)) == (500, "broken-transaction")
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201

    @every_framework
    def test_a_handler_whose_statement_finds_it_closed(self, site, way, mode):
        """A 503 would ask the client to repeat what fails each time."""

        def handle(call):
            effect()
            connection.close()
            return Reply(201, {"row": str(effect().pk)})

        site.add(way(Handling(handle, answers()), {"mode": mode}))
        assert site.send().status_code == 500
        assert (rows(), records()) == (0, 0)
        assert site.send().status_code == 201


def test_the_connection_is_usable_after_an_outage(site, away):
    site.add(viewset(Handling(answers()), {"using": away}))
    for _ in range(3):
        assert_unavailable(site.send())
    with transaction.atomic():
        assert rows() == 0


@postgres_only
def test_a_driver_may_prepare_each_statement(site, monkeypatch):
    site.add(anonymous(Handling(answers()), mode=LEASED))
    connection.close()
    with monkeypatch.context() as patched:
        patched.setitem(connection.settings_dict, "OPTIONS", {"server_side_binding": True, "prepare_threshold": 0})
        status = site.send(user=None).status_code
        connection.close()
    assert (status, rows()) == (201, 1)


@pytest.mark.mariadb
def test_a_session_that_ends_right_after_a_rollback_breaks_no_later_request(site, in_atomic_requests, monkeypatch):
    def roll_back_and_end():
        patched.undo()
        connection._rollback()
        with own_connection("default") as other, other.cursor() as cursor:
            cursor.execute(f"KILL {connection.connection.thread_id()}")

    in_atomic_requests()
    handler = Handling(raises(ValidationError), answers())
    site.add(viewset(handler, {"scope": lambda request: "all"}, authentication_classes=[], permission_classes=[]))
    with monkeypatch.context() as patched:
        patched.setattr(connection, "_rollback", roll_back_and_end)
        site.send(user=None)
    close_old_connections()  # as a server does after each request
    assert (site.send(user=None).status_code, rows()) == (201, 1)


@pytest.mark.mariadb
def test_the_session_ends_in_a_block_whose_error_the_handler_catches_and_it_goes_on(site, mode):
    def handle(call):
        with pytest.raises(OperationalError), transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("KILL CONNECTION_ID()")
        effect()

    site.add(viewset(Handling(handle, answers()), {"mode": mode}))
    assert problem(site.send()) == "transaction-conflict"
    assert site.send().status_code == 201


def as_first_phase(work):
    """Return a protected function whose operation begins with ``work``."""

    @once(key="{order}")
    @operation("tests.first")
    def pay(op, order):
        op.phase("first", work)
        return op.finish(lambda: "paid")

    return pay


@pytest.mark.mariadb
@pytest.mark.usefixtures("no_operations")
def test_the_session_ends_in_such_a_block_of_a_first_phase(caplog):
    def reserve():
        with pytest.raises(OperationalError), transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("KILL CONNECTION_ID()")
        effect()

    with pytest.raises(TransactionConflict):
        as_first_phase(reserve)(order=7)
    assert (rows(), records()) == (0, 0)
    assert "in reserve" in caplog.text, "a phase may end its session in each retry, so the log shows where"


@pytest.mark.mariadb
@pytest.mark.usefixtures("no_operations")
def test_a_first_phase_that_closes_its_connection_keeps_its_error():
    def reserve():
        connection.close()
        effect()

    with pytest.raises(TransactionManagementError):
        as_first_phase(reserve)(order=7)


@pytest.mark.wide
@postgres_only
@pytest.mark.usefixtures("no_operations")
def test_the_session_ends_before_a_copy_of_a_first_phase():
    def reserve():
        hang_up()
        with connection.cursor() as cursor, cursor.copy("COPY (SELECT 1) TO STDOUT") as copy:
            copy.read()

    with pytest.raises(TransactionConflict):
        as_first_phase(reserve)(order=7)


@pytest.mark.wide
@postgres_only
def test_the_session_ends_in_a_loop_over_an_iterator_that_is_left_early(monkeypatch):
    ignored = []
    monkeypatch.setattr(sys, "unraisablehook", lambda report: ignored.append(report.exc_type))

    @once(key="{order}", name="tests.left_early")
    def pay(order):
        effect()
        for _ in Transfer.objects.iterator():
            hang_up()
            break

    with pytest.raises(TransactionConflict):
        pay(order=7)
    assert len(ignored) == 1, "only the closing of the cursor has met the outage"
    assert (rows(), records()) == (0, 0)
