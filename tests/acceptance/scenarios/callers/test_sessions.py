"""When the changes of a protected view to ``request.session`` are saved, and when they are undone."""

import contextlib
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
from django.db import connection, connections, transaction
from django.http import JsonResponse
from django.test.utils import CaptureQueriesContext

from django_idempotency import IdempotencyMode
from django_idempotency.core.errors import Held, InProgress, StoreUnavailable
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.storage.retention import coverage
from django_idempotency.transactions.connecting import own_connection
from tests.acceptance.scenarios.site import BODY, Handling, assert_replays, effect, problem, records, rows
from tests.acceptance.scenarios.table import RELEASING, answers, api_exception, raises
from tests.acceptance.scenarios.transaction_helpers import postgres_only
from tests.acceptance.scenarios.ways import Reply, function, viewset
from tests.support.databases.lock_timeouts import count_lock_timeouts

pytestmark = pytest.mark.usefixtures("committed")


class AskingMiddleware(SessionMiddleware):
    """As that of django-hijack, it asks for the session after the view."""

    def process_response(self, request, response):
        assert not request.session.is_empty()
        return super().process_response(request, response)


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
    def test_the_seal_does_not_wait_for_a_session_that_a_backup_has_locked(self, site, settings):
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
        with (
            own_connection("default") as backup,
            contextlib.closing(connection),
            count_lock_timeouts(connection) as timeouts,
        ):
            assert site.send().status_code == 201
        assert timeouts == {"statement": 1}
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
    def test_an_attempt_that_a_function_asks_to_retry_does_not_change_the_session(self, site, settings, refusal):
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
            ("tests.support.sites.sessions", 403, False),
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

        site.add(function(Handling(lock_out), {"outcomes": RELEASING}))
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

        site.add(function(Handling(log_in_halfway), {"outcomes": RELEASING}))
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
    def test_a_new_session_does_not_replace_the_replay_while_a_partition_is_missing(
        self, site, settings, in_atomic_requests, monkeypatch
    ):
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
    def test_a_session_that_begins_around_a_replay_is_kept_if_a_replica_does_not_have_it_yet(
        self, site, settings, other
    ):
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
