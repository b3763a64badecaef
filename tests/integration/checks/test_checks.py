"""What ``manage.py check`` says: of settings and routers, of the views in a URLconf, and of the database itself."""

from __future__ import annotations

import copy
import re
import subprocess
import sys
from dataclasses import dataclass, replace
from datetime import datetime, timedelta, timezone
from functools import cached_property, partial, wraps
from pathlib import Path
from types import FunctionType, SimpleNamespace
from unittest.mock import Mock

import pytest
from django.apps import apps
from django.contrib import admin
from django.contrib.admin import AdminSite
from django.contrib.auth.decorators import login_required, user_passes_test
from django.contrib.auth.models import Group
from django.core.checks import Error, Warning as CheckWarning
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.core.management.base import SystemCheckError
from django.db import connection, connections, transaction
from django.db.migrations.recorder import MigrationRecorder
from django.http import HttpResponse
from django.test import override_settings
from django.urls import include, path
from django.utils import translation
from django.utils.decorators import method_decorator
from django.utils.functional import SimpleLazyObject
from django.views import View
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_http_methods
from django.views.generic import CreateView
from rest_framework.decorators import action, api_view, authentication_classes, permission_classes
from rest_framework.generics import CreateAPIView, GenericAPIView
from rest_framework.permissions import (
    AllowAny,
    BasePermission,
    DjangoModelPermissions,
    IsAuthenticated,
    IsAuthenticatedOrReadOnly,
)
from rest_framework.response import Response
from rest_framework.routers import SimpleRouter
from rest_framework.views import APIView
from rest_framework.viewsets import GenericViewSet

import django_idempotency
from django_idempotency import Decision, FingerprintRules, IdempotencyMode, IdempotencyPolicy, OutcomeRules
from django_idempotency.admin import IdempotentModelAdmin
from django_idempotency.checks import check_databases, check_deployment, check_settings, check_views, find_health_faults
from django_idempotency.checks.databases import _cover
from django_idempotency.checks.health import HEALTH
from django_idempotency.conf import current
from django_idempotency.drf import IdempotencyMixin, idempotent
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.monitoring import history
from django_idempotency.retention import coverage, partitions
from django_idempotency.retention.intervals import find_missing, reach_of
from django_idempotency.routers import KeyRouter
from django_idempotency.scopes import GENERIC, by_user, by_user_or_session
from example_project.payments.models import Account
from tests.support.recipes import run_recipe
from tests.support.tables import each
from tests.support.walkthrough import REPOSITORY

pytestmark = pytest.mark.wide

LEASED = IdempotencyMode.LEASED


def ids(messages):
    """``{"E001", …}``, after a look at what every message must have."""
    for message in messages:
        assert message.hint
        assert message.msg
        assert isinstance(message, Error if message.id.startswith("django_idempotency.E") else CheckWarning)
    return {message.id.removeprefix("django_idempotency.") for message in messages}


def text(messages):
    return "\n".join(str(message) for message in messages)


def bare(view):
    """A decorator that forgets functools.wraps."""

    def inner(*args, **kwargs):
        return view(*args, **kwargs)

    return inner


def polite(view):
    return wraps(view)(bare(view))


class Holder:
    """A decorator that is a class."""

    def __init__(self, view):
        self.view = view

    def __call__(self, *args, **kwargs):
        return self.view(*args, **kwargs)


def many(view):
    return bare(Holder(polite(bare(view))))


class Site:
    """A URLconf."""

    def __init__(self, patterns):
        self.urlpatterns = list(patterns)


def by_header(request):
    return request.headers.get("X-Caller")


@pytest.fixture
def of_views(settings):
    """The messages on a site that has these views."""

    def check(*views):
        settings.ROOT_URLCONF = Site(path(f"{number}/", view) for number, view in enumerate(views))
        return check_views()

    return check


@pytest.fixture
def add_database(settings, monkeypatch):
    """Another entry of DATABASES: the default one, with differences."""

    def add(alias="other", **differences):
        entry = copy.deepcopy(settings.DATABASES["default"]) | differences
        monkeypatch.setitem(settings.DATABASES, alias, entry)
        connections.configure_settings(settings.DATABASES)
        settings.IDEMPOTENCY = {**settings.IDEMPOTENCY}  # the one reader of it looks again
        added.append(alias)

    added = []
    yield add
    for alias in added:
        connections[alias].close()
        del connections[alias]


class RouteTo:
    """A router that sends some models somewhere."""

    def __init__(self, alias, *, keys=True, effects=False, allow=None):
        self.alias, self.keys, self.effects, self.allow = alias, keys, effects, allow

    def db_for_write(self, model, **hints):
        is_key = model._meta.app_label == "django_idempotency"
        return self.alias if (self.keys if is_key else self.effects) else None

    def allow_migrate(self, db, app_label, **hints):
        return self.allow if app_label == "django_idempotency" else None


IDS = re.findall(
    r"\n### ([EW]\d{3})\n\n(?:Error|Warning): ", (REPOSITORY / "docs/reference/checks.md").read_text(encoding="utf-8")
)


def test_every_id_has_a_heading_and_every_heading_an_id():
    """One that is missing would be a message without an explanation."""
    folder = Path(django_idempotency.__file__).parent / "checks"
    sources = "\n".join(file.read_text() for file in folder.glob("*.py"))
    assert set(re.findall(r'"([EW]\d{3})"', sources)) == set(IDS)
    assert len({each[1:] for each in IDS}) == len(IDS)


def test_every_id_is_tested():
    files = [*Path(__file__).parent.glob("test_*.py"), *REPOSITORY.glob("tests/clusters/test_*.py")]
    files += map(Path(__file__).parents[1].joinpath, ["outbox/test_staged_tasks.py", "urls/test_protect.py"])
    mine = "\n".join(file.read_text() for file in files)
    assert {each for each in IDS if f'"{each}"' not in mine} == set()


def test_the_example_project_is_sound():
    assert [*check_settings(), *check_views()] == []


class TestSettings:
    def test_an_unknown_name_comes_with_the_nearest_right_one(self, settings):
        settings.IDEMPOTENCY = {"RETENTON": timedelta(days=1)}
        (message,) = check_settings()
        assert message.id == "django_idempotency.E001"
        assert "'RETENTON'" in message.msg
        assert message.hint == "Did you mean 'RETENTION'?"

    @each(
        "wrong",
        [
            {"LEASE": "soon"},
            {"MODE": []},
            {"DATABASES": ("nowhere",)},
            {"DATABASES": 7},
            {"RETENTION": timedelta(days=30)},
            {5: 5},
            "none",
            None,
        ],
    )
    def test_a_wrong_value_is_an_error_and_nothing_else_stumbles_over_it(self, settings, wrong):
        settings.IDEMPOTENCY = wrong
        assert ids(check_settings()) == {"E001"}
        assert check_views() == check_deployment() == check_databases(databases=["default"]) == []

    def test_check_fails_by_it(self, settings):
        settings.IDEMPOTENCY = {"LEASE": "soon"}
        with pytest.raises(SystemCheckError, match=r"django_idempotency\.E001"):
            call_command("check")

    def test_a_database_of_a_kind_that_holds_no_keys(self, monkeypatch):
        monkeypatch.setattr(connections["default"], "vendor", "oracle")
        assert "E002" in ids(check_settings())

    def test_a_project_that_is_built_without_any_database(self, settings, add_database, monkeypatch):
        add_database(ENGINE="django.db.backends.dummy")
        settings.IDEMPOTENCY = {"DATABASES": ("other",)}
        assert "E002" in ids(check_settings())
        for entry in connections.settings.values():
            monkeypatch.setitem(entry, "ENGINE", "django.db.backends.dummy")
        assert "E002" not in ids(check_settings())

    def test_psycopg2(self, settings, add_database, monkeypatch):
        add_database(ENGINE="django.db.backends.postgresql")
        settings.IDEMPOTENCY = {"DATABASES": ("default", "other")}
        assert "E003" not in ids(check_settings())
        monkeypatch.setattr("django.db.backends.postgresql.psycopg_any.is_psycopg3", False)
        assert "E003" in ids(check_settings())

    @pytest.mark.parametrize(("mode", "warned"), [(None, True), ("immediate", False)])
    def test_sqlite_whose_transactions_begin_as_readers(self, settings, add_database, mode, warned):
        add_database(ENGINE="django.db.backends.sqlite3", NAME=":memory:", OPTIONS={"transaction_mode": mode})
        settings.IDEMPOTENCY = {"DATABASES": ("default", "other")}
        assert ids(check_settings()) == ({"W008"} if warned else set())

    @pytest.mark.wide
    def test_an_engine_that_closes_its_connection_after_each_transaction(self, settings, add_database, monkeypatch):
        add_database()
        settings.IDEMPOTENCY = {"DATABASES": ("default", "other")}
        assert "W060" not in ids(check_settings())
        monkeypatch.setitem(connections["other"].settings_dict, "ENGINE", "django_pg_real_pool")
        assert "W060" in ids(check_settings())

    def test_a_database_without_autocommit(self, settings, add_database):
        add_database("manual", AUTOCOMMIT=False)
        settings.IDEMPOTENCY = {"DATABASES": ["manual"], "USING": "manual"}
        assert "E011" in ids(check_settings())

    def test_a_router_that_sends_the_keys_out_of_the_list(self, settings, add_database):
        add_database()
        settings.DATABASE_ROUTERS = [RouteTo("other", effects=True)]
        assert ids(check_settings()) == {"E004"}

    def test_a_router_that_lets_no_table_be_made(self, settings):
        settings.DATABASE_ROUTERS = [RouteTo(None, allow=False)]
        assert ids(check_settings()) == {"E005"}

    @pytest.mark.wide
    def test_another_alias_may_migrate_the_same_database(self, settings, add_database):
        settings.DATABASE_ROUTERS = [SimpleNamespace(allow_migrate=lambda db, app_label, **hints: db != "default")]
        add_database("another", NAME="another")
        add_database("elsewhere", HOST="elsewhere")
        assert ids(check_settings()) == {"E005"}
        add_database("direct")
        assert check_settings() == []

    def test_a_router_that_sends_the_keys_elsewhere_than_all_effects(self, settings, add_database):
        """A catch-all for apps that it does not know: claims and effects would commit apart."""
        add_database()
        settings.DATABASE_ROUTERS = [RouteTo("other")]
        settings.IDEMPOTENCY = {"DATABASES": ("default", "other")}
        assert ids(check_settings()) == {"E006"}
        settings.DATABASE_ROUTERS = [RouteTo("other", effects=True)]
        assert ids(check_settings()) == set()

    @pytest.mark.parametrize("answer", [Mock(return_value=None), Mock(side_effect=LookupError("no tenant"))])
    def test_a_router_that_finds_the_database_of_the_tenant_in_the_request(self, settings, add_database, answer):
        add_database()
        settings.DATABASE_ROUTERS = [Mock(spec=["db_for_write"], db_for_write=answer)]
        settings.IDEMPOTENCY = {"DATABASES": ["other"]}
        assert check_settings() == []

    def test_keys_whose_database_is_chosen_by_scope(self, settings, add_database):
        add_database()
        settings.DATABASE_ROUTERS = [RouteTo("other")]
        settings.IDEMPOTENCY = {"USING": lambda scope: "default"}
        assert ids(check_settings()) == set()

    def test_a_router_that_follows_the_key_for_an_app_that_there_is_not(self, settings):
        settings.DATABASE_ROUTERS = [KeyRouter("payments", "auth.User")]
        assert check_settings() == []
        settings.DATABASE_ROUTERS = [KeyRouter("payment")]
        (message,) = check_settings()
        assert ids([message]) == {"E013"}
        assert "'payment'" in message.msg

    def test_a_router_that_has_no_key_to_follow(self, settings):
        settings.DATABASE_ROUTERS = [KeyRouter("payments")]
        settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
        assert ids(check_settings()) == {"W012", "E046"}

    def test_an_admin_that_would_change_a_row_on_another_server_than_it_shows(self, settings):
        settings.IDEMPOTENCY = {"USING": lambda scope: "eu"}
        model_admin = IdempotentModelAdmin(Group, AdminSite())
        assert model_admin.check() == []
        settings.DATABASE_ROUTERS = [KeyRouter("auth")]
        assert ids(model_admin.check()) == {"E017"}
        model_admin.idempotency_policy = IdempotencyPolicy(using="default")
        assert model_admin.check() == []
        settings.DATABASE_ROUTERS = [RouteTo("other", effects=True)]
        assert model_admin.check() == [], "it may save there by itself"
        settings.IDEMPOTENCY, model_admin.idempotency_policy = {"USING": "default"}, IdempotencyPolicy()
        assert "commit them separately" in text(model_admin.check())

    def test_one_server_that_is_down_would_fail_all_requests(self, add_database):
        add_database("same", ATOMIC_REQUESTS=True)
        add_database(ATOMIC_REQUESTS=True, HOST="elsewhere")
        (message,) = check_settings()
        assert ids([message]) == {"W014"}
        connections.settings["other"]["ATOMIC_REQUESTS"] = False
        assert check_settings() == []

    def test_pages_on_other_origins_until_the_lines_of_the_guide_are_added(self, settings, client):
        settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "corsheaders"]
        settings.MIDDLEWARE = ["corsheaders.middleware.CorsMiddleware", *settings.MIDDLEWARE]
        settings.CORS_ALLOW_ALL_ORIGINS = True
        messages = check_settings()
        assert (len(messages), ids(messages)) == (2, {"W015"})
        added = run_recipe("clients.md", "CORS_ALLOW_HEADERS")
        settings.CORS_ALLOW_HEADERS, settings.CORS_EXPOSE_HEADERS = added.CORS_ALLOW_HEADERS, ["*"]
        assert check_settings() == []
        settings.CORS_EXPOSE_HEADERS = added.CORS_EXPOSE_HEADERS
        assert check_settings() == []
        asked = {"Origin": "https://shop.example", "Access-Control-Request-Method": "POST"}
        preflight = client.options("/api/charges/", headers=asked)
        assert "Idempotency-Key" in preflight.headers["Access-Control-Allow-Headers"]

    def test_a_project_that_only_observes(self, settings):
        settings.IDEMPOTENCY = {"OBSERVE_ONLY": True}
        assert ids(check_settings()) == {"W012"}

    def test_failpoints_in_production(self, settings):
        settings.IDEMPOTENCY = {"FAILPOINTS_ENABLED": True}
        assert ids(check_deployment()) == {"W010"}
        settings.DEBUG = True
        assert check_deployment() == []


@pytest.fixture
def postgres_options(settings, add_database):
    """Keys on PostgreSQL, with these OPTIONS. Nobody connects."""

    def set_options(**options):
        add_database(ENGINE="django.db.backends.postgresql", OPTIONS=options)
        settings.DATABASE_ROUTERS = [RouteTo("other", effects=True)]
        settings.IDEMPOTENCY = {"DATABASES": ("other",)}

    return set_options


class TestIsolationBySettings:
    @pytest.mark.parametrize("level", ["REPEATABLE_READ", "READ_UNCOMMITTED"])
    def test_a_level_where_a_key_can_be_claimed_twice(self, of_views, postgres_options, level):
        from psycopg import IsolationLevel

        postgres_options(isolation_level=IsolationLevel[level])
        assert ids(of_views()) == {"E007"}
        messages = of_views(idempotent_view(scope=by_header)(_plain))
        assert ids(messages) == {"E007"}
        assert "_plain" in text(messages)

    def test_leased_views_may_have_it(self, of_views, postgres_options):
        postgres_options(isolation_level=4)
        assert of_views(idempotent_view(scope=by_header, mode=LEASED)(_plain)) == []

    def test_read_committed(self, of_views, postgres_options):
        postgres_options(isolation_level=2)
        assert of_views() == []

    def test_views_whose_keys_go_elsewhere(self, of_views, postgres_options, settings):
        postgres_options(isolation_level=4)
        settings.IDEMPOTENCY = {"DATABASES": ("default", "other")}
        assert of_views(idempotent_view(scope=by_header, using="default")(_plain)) == []
        assert ids(of_views(idempotent_view(scope=by_header, using=lambda scope: "other")(_plain))) == {"E007"}


class TestMariaDBBySettings:
    @pytest.fixture
    def keep_keys(self, settings, add_database, monkeypatch):
        """Keep the keys on MariaDB. Nobody connects, so no driver is needed."""

        def keep_keys(**differences):
            add_database(**differences)
            monkeypatch.setattr(connections["other"], "vendor", "mysql")
            settings.DATABASE_ROUTERS = [RouteTo("other", effects=True)]
            settings.IDEMPOTENCY = {"DATABASES": ("other",)}

        return keep_keys

    @pytest.mark.parametrize("vendor", ["mysql", "sqlite"])
    def test_times_are_in_utc(self, keep_keys, monkeypatch, vendor):
        keep_keys(TIME_ZONE="Europe/Berlin", OPTIONS={"transaction_mode": "IMMEDIATE"})
        monkeypatch.setattr(connections["other"], "vendor", vendor)
        assert ids(check_settings()) == {"E009"}

    @pytest.mark.parametrize("level", ["REPEATABLE READ", None])
    def test_atomic_needs_read_committed(self, of_views, keep_keys, level):
        keep_keys(OPTIONS={"isolation_level": level})
        assert check_settings() == []
        assert ids(of_views()) == {"E007"}
        assert of_views(idempotent_view(scope=by_header, mode=LEASED)(_plain)) == []

    @pytest.mark.parametrize("options", [{}, {"isolation_level": "read committed"}])
    def test_the_default_of_django_is_sound(self, of_views, keep_keys, options):
        keep_keys(OPTIONS=options)
        assert [*check_settings(), *of_views()] == []


def _plain(request):
    return HttpResponse()


class _Unprotected(APIView):
    def post(self, request):
        return Response()


class _Protected(IdempotencyMixin, APIView):
    def post(self, request):
        return Response()


class _Chooses(_Protected):
    def get_idempotency_policy(self):
        return None if self.request.user.is_staff else super().get_idempotency_policy()


class _Handler(View):
    @method_decorator(idempotent_view)
    def post(self, request):
        return HttpResponse()


def marked(cls_or_bases, **attributes):
    """A view class with a marked POST handler."""

    @idempotent
    def post(self, request):
        return Response()

    return type("Marked", cls_or_bases, {"post": post, "__module__": __name__, **attributes})


class TestNotInForce:
    def test_what_is_in_force_is_not_reported(self, of_views):
        class Things(IdempotencyMixin, GenericViewSet):
            idempotency_policy = None

            @idempotent
            def create(self, request):
                return Response()

            @action(detail=False, methods=["post"])
            @idempotent
            def below(self, request):
                return Response()

            @idempotent
            @action(detail=False, methods=["post"])
            def above(self, request):
                return Response()

            @polite
            @idempotent
            def partial_update(self, request, pk):
                return Response()

        @idempotent
        @api_view(["POST"])
        def function(request):
            return Response()

        router = SimpleRouter()
        router.register("things", Things, basename="thing")
        assert of_views(function, polite(function), marked((IdempotencyMixin, APIView)).as_view()) == []
        with override_settings(ROOT_URLCONF=Site(router.urls)):
            assert check_views() == []

    def test_a_mark_without_the_mixin(self, of_views):
        (message,) = of_views(marked((APIView,)).as_view())
        assert ids([message]) == {"E020"}
        assert message.obj.endswith("Marked.post")
        assert "inherit IdempotencyMixin" in message.hint

    def test_a_mark_on_an_action_without_the_mixin(self, of_views):
        class Things(GenericViewSet):
            @idempotent
            @action(detail=False, methods=["post"])
            def act(self, request):
                return Response()

        messages = of_views(Things.as_view({"post": "act"}))
        assert ids(messages) == {"E020"}
        assert messages[0].obj.endswith("Things.act")

    @each("hide", [bare, Holder, partial, many])
    def test_a_mark_that_another_decorator_hides(self, of_views, hide):
        cls = marked((IdempotencyMixin, APIView))
        cls.post = hide(cls.post)
        (message,) = of_views(cls.as_view())
        assert ids([message]) == {"E020"}
        assert "functools.wraps" in message.hint

    def test_a_mark_below_api_view(self, of_views):
        @api_view(["POST"])
        @idempotent
        def pay(request):
            return Response()

        (message,) = of_views(pay)
        assert ids([message]) == {"E020"}
        assert message.hint == "Put @idempotent above @api_view."

    @each("hide", [bare, polite, csrf_exempt, Holder])
    def test_a_mark_on_a_plain_view(self, of_views, hide):
        messages = of_views(hide(idempotent(lambda request: HttpResponse())), marked((View,)).as_view())
        assert len(messages) == 2
        assert ids(messages) == {"E020"}
        assert all("idempotent_view" in message.hint for message in messages)

    def test_a_policy_without_the_mixin(self, of_views):
        class Forgetful(_Unprotected):
            idempotency_policy = IdempotencyPolicy()

        messages = of_views(Forgetful.as_view())
        assert ids(messages) == {"E020"}
        assert "has an idempotency_policy" in text(messages)

    def test_the_decorator_of_plain_views_on_a_rest_framework_view(self, of_views):
        cls = method_decorator(idempotent_view(scope=by_header), name="dispatch")(
            type("Wrong", (APIView,), {"__module__": __name__})
        )
        assert "E020" in ids(of_views(cls.as_view()))

    def test_the_decorator_of_plain_views_below_api_view(self, of_views):
        pay = api_view(["POST"])(idempotent_view(endpoint="pay")(lambda request: Response()))
        (message,) = of_views(pay)
        assert ids([message]) == {"E020"}
        assert "idempotent from django_idempotency.drf" in message.hint

    def test_one_class_on_many_routes_is_reported_once(self, of_views):
        view = marked((APIView,)).as_view()
        assert len(of_views(view, bare(view), polite(view), view)) == 1


class TestPolicies:
    def test_a_callable_that_cannot_be_hashed(self, of_views):
        @dataclass
        class ByHeader:
            name: str

            def __call__(self, request):
                return request.headers.get(self.name)

        policies = [IdempotencyPolicy(scope=ByHeader(name)) for name in ("X-One", "X-Two")]
        views = [type(f"V{n}", (_Protected,), {"idempotency_policy": each}) for n, each in enumerate(policies)]
        assert of_views(*(view.as_view() for view in views)) == []
        assert [current().resolve(each).scope.name for each in policies] == ["X-One", "X-Two"]

    def test_a_retention_that_partitions_never_reach(self, of_views):
        too_long = IdempotencyPolicy(retention=timedelta(days=60), scope=by_header)
        cls = type("Long", (_Protected,), {"idempotency_policy": too_long})
        messages = of_views(cls.as_view(), idempotent_view(too_long)(_plain), marked((cls,)).as_view())
        assert len(messages) == 3
        assert ids(messages) == {"E021"}
        assert "MAX_RETENTION" in text(messages)

    def test_late_requests_that_cannot_be_told(self, of_views, settings):
        policy = IdempotencyPolicy(refuse_late=True, scope=by_header)
        assert ids(of_views(_Protected.as_view(idempotency_policy=policy))) == {"W016"}
        assert of_views(_Protected.as_view(idempotency_policy=replace(policy, trust_uuid7=True))) == []
        settings.IDEMPOTENCY = {"FIRST_SENT_HEADER": "First-Sent"}
        assert of_views(_Protected.as_view(idempotency_policy=policy)) == []

    def test_a_route_that_brings_something_else_than_a_policy(self, of_views):
        assert ids(of_views(_Protected.as_view(idempotency_policy={"required": False}))) == {"E021"}

    @each(
        ("rules", "statuses"),
        [
            (OutcomeRules(by_status=dict.fromkeys((202, 204, 400), Decision.RELEASE)), "202 or 204"),
            (OutcomeRules(by_status=dict.fromkeys((303, 409), Decision.RELEASE)), None),
            (OutcomeRules(by_status={200: Decision.RELEASE}, decide=lambda status, exception: Decision.SEAL), None),
        ],
    )
    def test_a_success_that_is_undone(self, of_views, settings, rules, statuses):
        policy = IdempotencyPolicy(outcomes=rules, scope=by_header)
        messages = of_views(_Protected.as_view(idempotency_policy=policy), idempotent_view(policy)(_plain))
        assert [message.id for message in messages] == (["django_idempotency.W029"] * 2 if statuses else [])
        assert all(f"A {statuses} releases" in message.msg for message in messages)
        settings.IDEMPOTENCY = {"OUTCOMES": rules}
        assert ids(of_views(_Protected.as_view())) == ({"W029"} if statuses else set())

    def test_a_policy_that_a_hook_makes_is_not_guessed(self, of_views):
        class Dynamic(_Protected):
            permission_classes = ()

            def get_idempotency_policy(self):
                return None

        assert of_views(Dynamic.as_view()) == []

    def test_keys_that_would_go_to_a_database_that_is_not_listed(self, of_views, add_database):
        add_database()
        messages = of_views(
            _Protected.as_view(idempotency_policy=IdempotencyPolicy(using="other")),
            idempotent_view(scope=by_header, using="nowhere")(_plain),
        )
        assert len(messages) == 2
        assert ids(messages) == {"E004"}

    def test_keys_that_would_commit_elsewhere_than_what_the_view_says_it_writes(self, of_views, add_database, settings):
        class Accounts(IdempotencyMixin, CreateAPIView):
            queryset = Account.objects.all()

        class Open(CreateView):
            model = Account

        add_database()
        settings.DATABASE_ROUTERS = [RouteTo("other", keys=False, effects=True)]
        settings.IDEMPOTENCY = {"DATABASES": ("default", "other")}
        plain = idempotent_view(scope=by_header)
        messages = of_views(Accounts.as_view(), plain(Open.as_view()))
        assert len(messages) == 2
        assert ids(messages) == {"E006"}
        assert "using='other'" in messages[0].hint
        together = IdempotencyPolicy(using="other", scope=by_header)
        assert of_views(Accounts.as_view(idempotency_policy=together), idempotent_view(together)(Open.as_view())) == []
        by_scope = IdempotencyPolicy(using=lambda scope: "other")
        assert of_views(Accounts.as_view(idempotency_policy=by_scope)) == []

    @pytest.mark.wide
    def test_an_extra_action_may_write_to_another_database_than_its_viewset(self, of_views, add_database, settings):
        class Accounts(IdempotencyMixin, GenericViewSet):
            queryset = Account.objects.all()

            idempotency_policy = IdempotencyPolicy(using="other")

            @idempotent(using="other")
            def create(self, request): ...

            @action(detail=True, methods=["post"])
            @idempotent(using="other")
            def order(self, request, pk): ...

            @action(detail=True, methods=["post"])
            def close(self, request, pk): ...

        add_database()
        settings.IDEMPOTENCY = {"DATABASES": ("default", "other")}
        faults = [ids(of_views(Accounts.as_view({"post": name}))) for name in ("order", "close", "create")]
        assert faults == [set(), {"E006"}, {"E006"}]

    def test_rows_that_follow_the_key_or_name_their_database_commit_with_it(self, of_views, add_database, settings):
        add_database()
        settings.IDEMPOTENCY = {"DATABASES": ("default", "other"), "USING": "other"}
        usual, placed = (
            type("Accounts", (IdempotencyMixin, CreateAPIView), {"queryset": rows}).as_view()
            for rows in (Account.objects.all(), Account.objects.using("other"))
        )
        assert (ids(of_views(usual)), of_views(placed)) == ({"E006"}, [])
        settings.DATABASE_ROUTERS = [KeyRouter("payments")]
        assert (of_views(usual), ids(check_settings()) & {"E006"}) == ([], set())
        settings.DATABASE_ROUTERS = [RouteTo("default", keys=False, effects=True), KeyRouter("payments")]
        assert ids(of_views(usual)) == {"E006"}, "the KeyRouter is never asked"
        settings.DATABASE_ROUTERS = []
        usual.cls.queryset = Account.objects.using("default")
        assert ids(of_views(usual)) == {"E006"}, "it names another database"


def test_the_admin_asks_who_may_see_the_keys_of_other_databases(add_database, settings):
    add_database()
    check = admin.site.get_model_admin(IdempotencyKey).check
    assert check() == []
    settings.DATABASE_ROUTERS = [RouteTo("other", keys=False, effects=True)]
    assert ids(check()) == {"W057"}, "the users are elsewhere"
    settings.DATABASE_ROUTERS = []
    settings.IDEMPOTENCY = {"DATABASES": ("default", "other")}
    assert ids(check()) == {"W057"}
    recipe = run_recipe("several-servers.md", '["ADMIN_DATABASES"]', IDEMPOTENCY={**settings.IDEMPOTENCY})
    settings.IDEMPOTENCY = recipe.IDEMPOTENCY
    assert check() == []
    settings.IDEMPOTENCY = {"ADMIN_DATABASES": "nowhere"}
    assert (check(), ids(check_settings())) == ([], {"E001"})


def test_a_protected_dispatch_that_comes_after_that_of_django(of_views):
    class Once:
        @method_decorator(idempotent_view(scope=by_header, endpoint="once"))
        def dispatch(self, request):
            return super().dispatch(request)

    assert ids(of_views(type("Late", (View, Once), {}).as_view())) == {"W019"}
    assert of_views(type("Early", (Once, View), {}).as_view()) == []


def test_a_dispatch_that_never_calls_the_protected_one(of_views):
    def with_dispatch(dispatch, *bases):
        return type("Own", bases, {"dispatch": dispatch}).as_view()

    def calls_handler(view, request):
        return view.post(request)

    def skips_mixin(view, request):
        return GenericAPIView.dispatch(view, request)

    plain = idempotent_view(scope=by_header, endpoint="plain")(type("Plain", (View,), {}))
    for bases in ((plain,), (_Protected,)):
        assert ids(of_views(with_dispatch(calls_handler, *bases))) == {"W019"}
    assert ids(of_views(with_dispatch(skips_mixin, _Protected, GenericAPIView))) == {"W019"}


def test_a_dispatch_may_call_the_protected_one_in_other_ways(of_views):
    class ByName(_Protected):
        def dispatch(self, request):
            return _Protected.dispatch(self, request)

    class InAFunction(_Protected):
        def dispatch(self, request):
            return polite(lambda _: super(InAFunction, self).dispatch(request))(request)

    class Helping(_Protected):
        def go_on(self, request):
            return super().dispatch(request)

    class ByAHelper(Helping):
        shop = SimpleLazyObject(lambda: pytest.fail("It may query a database that is not migrated yet."))

        def dispatch(self, request):
            return self.go_on(request)

    assert of_views(ByName.as_view(), InAFunction.as_view(), ByAHelper.as_view()) == []


def test_monitoring_may_have_replaced_the_code_of_a_dispatch(of_views):
    class Traced(_Protected):
        def dispatch(self, request):
            return super().dispatch(request)

    # As Datadog does: the new code has no names, and calls a copy of the function.
    own = Traced.dispatch
    original = FunctionType(own.__code__, globals(), closure=own.__closure__)
    own.__code__ = own.__code__.replace(co_names=("_",) * len(own.__code__.co_names), co_consts=(original,))
    assert of_views(Traced.as_view()) == []


def test_a_view_that_protects_nothing_has_no_faults(of_views):
    class ReadOnly(_Protected):
        http_method_names = ("get",)

        @transaction.atomic
        def dispatch(self, request):
            return self.get(request)

    predicts = idempotent_view(scope=by_header, endpoint="predict")(type("Predict", (View,), {"model": {}}))
    assert of_views(ReadOnly.as_view(), predicts.as_view()) == []


def test_a_hook_for_the_policy_needs_the_mixin(of_views):
    hook = {"get_idempotency_policy": lambda self: None}
    (message,) = of_views(type("Pay", (_Unprotected,), hook).as_view())
    assert ids([message]) == {"E020"}
    assert message.hint.startswith("Let Pay inherit IdempotencyMixin")
    assert of_views(type("Read", (APIView,), hook).as_view()) == [], "it may share a base class with views that write"


class TestMethods:
    """By default, a policy protects neither PUT nor DELETE."""

    def cancelling(self, *bases, decorate=lambda handler: handler):
        return type("Cancel", bases, {"__module__": __name__, "delete": decorate(lambda self, request: Response())})

    def test_a_protection_that_covers_no_method_of_its_view(self, of_views):
        protect = idempotent_view(scope=by_header, endpoint="cancel")
        for view in (
            require_http_methods(["DELETE"])(protect(_plain)),
            protect(self.cancelling(View)).as_view(),
            self.cancelling(View, decorate=method_decorator(protect)).as_view(),
            self.cancelling(IdempotencyMixin, APIView).as_view(),
            self.cancelling(IdempotencyMixin, type("Base", (APIView,), {"http_method_names": "delete"})).as_view(),
            self.cancelling(IdempotencyMixin, APIView, decorate=idempotent(methods=["POST"])).as_view(),
            idempotent(methods=["POST"])(api_view(["DELETE"])(_plain)),
            self.cancelling(IdempotencyMixin, GenericViewSet).as_view(
                {"delete": "delete"}, idempotency_policy=IdempotencyPolicy()
            ),
        ):
            (message,) = of_views(view)
            assert (ids([message]), message.hint) == ({"W055"}, "Set methods=['DELETE'] in its policy.")

    def test_one_that_names_the_method_or_serves_other_handlers_too(self, of_views):
        base = idempotent_view(scope=by_header)(type("Base", (View,), {"__module__": __name__}))
        for view in (
            idempotent_view(scope=by_header, methods=["DELETE"])(self.cancelling(View)).as_view(),
            self.cancelling(base).as_view(),
            self.cancelling(type("Base", (IdempotencyMixin, APIView), {})).as_view(),
            self.cancelling(IdempotencyMixin, marked((APIView,))).as_view(),
            self.cancelling(IdempotencyMixin, GenericViewSet).as_view({"delete": "delete"}),
        ):
            assert of_views(view) == []


def test_access_control_that_a_package_adds_to_a_handler_later(of_views):
    cls = type("Patched", (_Protected,), {})
    view = cls.as_view()
    cls.post = method_decorator(login_required)(_Protected.post)  # as rest-framework-roles does with its own
    assert ids(of_views(view)) == {"E018"}


def _with_listed(*decorators):
    @method_decorator(decorators, name="dispatch")
    class Listed(View):
        def post(self, request):
            return HttpResponse()

    return Listed.as_view()


class TestAtomicBlocks:
    """The project's own transaction around a view that has to open one."""

    def views(self):
        @method_decorator(transaction.atomic, name="dispatch")
        class Decorated(_Protected):
            pass

        class Overriding(_Protected):
            @transaction.atomic
            def dispatch(self, request):
                return super().dispatch(request)

        class Revised(_Protected):
            revision_atomic = True  # as RevisionMixin of django-reversion has it

        @method_decorator(transaction.atomic, name="dispatch")
        class Base(APIView):
            pass

        @method_decorator(transaction.atomic, name="dispatch")
        class AroundHandler(View):
            post = method_decorator(idempotent_view(scope=lambda _: "ann"))(lambda self, request: HttpResponse())

        function = idempotent_view(scope=by_header)(_plain)
        return [
            Decorated.as_view(),
            Overriding.as_view(),
            type("Behind", (_Protected, Base), {}).as_view(),
            AroundHandler.as_view(),
            type("OnHandler", (View,), {"post": transaction.atomic(AroundHandler.post)}).as_view(),
            _with_listed(transaction.atomic, idempotent_view(scope=lambda _: "ann")),
            Revised.as_view(),
            type("Timed", (_Protected,), {"dispatch": bare(Overriding.dispatch)}).as_view(),
            *map(transaction.atomic, (_Protected.as_view(), function)),
        ]

    def test_around_a_view(self, of_views):
        for view in self.views():
            assert ids(of_views(view)) == {"E022"}

    def test_inside_a_view(self, of_views):
        @idempotent_view(scope=by_header, endpoint="inside")
        @transaction.atomic
        def function(request):
            return HttpResponse()

        class Inside(_Protected):
            @transaction.atomic
            def post(self, request):
                return Response()

        @idempotent_view(scope=by_header, endpoint="plain")
        @method_decorator(transaction.atomic, name="dispatch")
        class Plain(View):
            pass

        class InHandler(View):
            @method_decorator(idempotent_view(scope=by_header))
            @transaction.atomic
            def post(self, request):
                return HttpResponse()

        views = (function, bare(function), Inside.as_view(), Plain.as_view(), InHandler.as_view())
        assert of_views(*views, transaction.atomic(_Unprotected.as_view())) == []
        assert of_views(_with_listed(idempotent_view(scope=by_header), transaction.atomic)) == []

        def own_decorator(view):
            return idempotent_view(scope=by_header)(view)

        assert of_views(_with_listed(own_decorator, transaction.atomic)) == []

    def test_in_a_function_that_a_decorator_calls_before_the_view(self, of_views):
        guard = user_passes_test(transaction.atomic(lambda user: True))
        view = guard(idempotent_view(scope=by_header)(_plain))
        assert of_views(view, method_decorator(guard, "dispatch")(type("Guarded", (_Protected,), {})).as_view()) == []
        assert ids(of_views(transaction.atomic(view))) == {"E022"}

    def test_on_another_database_than_that_of_its_keys(self, of_views, settings, add_database):
        add_database("reports")
        settings.IDEMPOTENCY = {"DATABASES": ("default", "reports")}
        assert ids(of_views(transaction.atomic(using="reports")(_Protected.as_view()))) == {"W058"}
        view = _Protected.as_view(idempotency_policy=IdempotencyPolicy(using="reports"))
        assert ids(of_views(transaction.atomic(using="reports")(view))) == {"E022"}
        revised = type("Revised", (_Protected,), {"revision_atomic": True, "revision_using": "reports"})
        assert ids(of_views(revised.as_view())) == {"W058"}
        in_reports = method_decorator(transaction.atomic(using="reports"), "dispatch")
        assert ids(of_views(in_reports(type("InFront", (_Protected,), {})).as_view())) == {"W058"}

    @each("middleware", ["RevisionMiddleware", "AtomicMiddleware", "in_a_transaction", "with_row_security"])
    def test_around_all_views(self, of_views, settings, middleware):
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.{middleware}"]
        assert of_views(_Unprotected.as_view()) == []
        messages = of_views(_Protected.as_view())
        assert (ids(messages), messages[-1].obj) == ({"W043"}, settings.MIDDLEWARE[-1])

    @each("middleware", ["PatientMiddleware", "in_two_transactions"])
    def test_in_a_middleware_but_not_around_the_view(self, of_views, settings, middleware):
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.{middleware}"]
        assert of_views(_Protected.as_view()) == []

    @pytest.mark.django_db
    def test_the_warnings_are_true(self, of_views, client, django_user_model):
        of_views(*self.views()[:6])
        client.force_login(django_user_model.objects.create(username="ann"))
        for number in range(6):
            with pytest.raises(ImproperlyConfigured, match="around an idempotent view"):
                client.post(f"/{number}/", headers={"Idempotency-Key": "k"})


class _OnlyObjects(BasePermission):
    def has_object_permission(self, request, view, obj):
        return obj.owner == request.user


class _ApiKey(BasePermission):
    def has_permission(self, request, view):
        return "X-Api-Key" in request.headers


class TestAnonymousScope:
    @each(
        ("permissions", "warned"),
        [
            ([], True),
            ([AllowAny], True),
            ([_OnlyObjects], True),
            ([AllowAny, _OnlyObjects], True),
            ([AllowAny | IsAuthenticated], True),
            ([AllowAny & _OnlyObjects], True),
            ([IsAuthenticated], False),
            ([IsAuthenticatedOrReadOnly], False),
            ([DjangoModelPermissions], False),
            ([AllowAny, IsAuthenticated], False),
            ([AllowAny & IsAuthenticated], False),
            ([~IsAuthenticated], False),  # not looked into
            ([_ApiKey], False),  # it may be that nobody gets past it without being somebody
        ],
    )
    def test_permissions_that_admit_anybody(self, of_views, permissions, warned):
        cls = type("Open", (_Protected,), {"permission_classes": permissions})
        messages = of_views(cls.as_view())
        assert ids(messages) == ({"W023"} if warned else set())
        if warned:
            assert "(post)" in messages[0].obj

    @each("scope", GENERIC)
    def test_a_view_that_authenticates_nobody(self, of_views, settings, scope):
        settings.IDEMPOTENCY = {"SCOPE": scope}
        assert ids(of_views(type("Deaf", (_Protected,), {"authentication_classes": ()}).as_view())) == {"W023"}

    @each("mode", ["atomic", "leased", "phased"])
    def test_allow_anonymous_ends_the_warning_except_in_phased_mode(self, of_views, mode):
        policy = IdempotencyPolicy(allow_anonymous=True, mode=mode)
        cls = type("Open", (_Protected,), {"permission_classes": (), "idempotency_policy": policy})
        assert ("W023" in ids(of_views(cls.as_view()))) is (mode == "phased")

    def test_an_action_that_opens_itself(self, settings):
        class Things(IdempotencyMixin, GenericViewSet):
            def create(self, request):
                return Response()

            @action(detail=False, methods=["post"], permission_classes=[AllowAny])
            def knock(self, request):
                return Response()

        router = SimpleRouter()
        router.register("things", Things, basename="thing")
        settings.ROOT_URLCONF = Site(router.urls)
        (message,) = check_views()
        assert ids([message]) == {"W023"}
        assert message.obj.endswith("(knock)")

    def test_only_handlers_that_take_keys_are_named(self, of_views):
        class Open(_Protected):
            permission_classes = ()
            idempotency_policy = IdempotencyPolicy(methods={"PUT"})

        class Replacing(Open):
            put = Open.post

        (message,) = of_views(Open.as_view(), Replacing.as_view())
        assert message.obj.endswith("Replacing (put)")

    def test_without_methods_in_the_policy_the_settings_say_which_handlers_take_keys(self, of_views, settings):
        class Open(_Protected):
            permission_classes = ()
            put = delete = _Protected.post

        class Choosing(Open):
            def get_idempotency_policy(self):
                return self.idempotency_policy

        settings.IDEMPOTENCY = {"METHODS": ["POST", "DELETE"]}
        named = {message.obj.rpartition(".")[2] for message in of_views(Open.as_view(), Choosing.as_view())}
        assert named == {"Open (delete, post)", "Choosing (delete, post, put)"}

    def test_api_view_with_its_decorators(self, of_views):
        @idempotent
        @api_view(["POST"])
        @permission_classes([AllowAny])
        def opened(request):
            return Response()

        @idempotent
        @api_view(["POST"])
        @authentication_classes([])
        def deaf(request):
            return Response()

        messages = of_views(opened, deaf)
        assert len(messages) == 2
        assert ids(messages) == {"W023"}

    def test_a_policy_that_allows_anonymous_callers_gets_no_warning(self, of_views):
        policy = IdempotencyPolicy(allow_anonymous=True)
        assert of_views(_Protected.as_view(permission_classes=(), idempotency_policy=policy)) == []

    def test_an_explicit_scope_settles_it(self, of_views, settings):
        class ByHook(_Protected):
            permission_classes = ()

            def get_idempotency_scope(self, request, policy):
                return "somebody"

        class ByPolicy(_Protected):
            permission_classes = ()
            idempotency_policy = IdempotencyPolicy(scope=by_header)

        assert of_views(ByHook.as_view(), ByPolicy.as_view()) == []
        settings.IDEMPOTENCY = {"SCOPE": by_header}
        assert of_views(type("Open", (_Protected,), {"permission_classes": ()}).as_view()) == []

    def test_what_code_decides_is_not_guessed(self, of_views):
        class Choosy(_Protected):
            permission_classes = ()
            authentication_classes = ()

            def get_permissions(self):
                return [IsAuthenticated()]

            def get_authenticators(self):
                return []

        assert of_views(Choosy.as_view()) == []

    @each("decorator", [property, cached_property])
    @each("name", ["permission_classes", "authentication_classes"])
    def test_neither_is_what_a_property_decides(self, of_views, name, decorator):
        def decides(view):
            raise AssertionError

        cls = type("Choosy", (_Protected,), {name: decorator(decides)})
        assert of_views(cls.as_view()) == []

    def test_get_is_not_asked_about(self, of_views):
        class Reading(IdempotencyMixin, APIView):
            permission_classes = ()

            def get(self, request):
                return Response()

        assert of_views(Reading.as_view()) == []

    def test_a_plain_view_without_anything_that_sets_a_user(self, of_views, settings):
        view = idempotent_view(_plain)
        assert of_views(view) == []
        settings.MIDDLEWARE = [each for each in settings.MIDDLEWARE if "Authentication" not in each]
        assert ids(of_views(view)) == {"W023"}
        assert of_views(idempotent_view(scope=by_header)(_plain)) == []
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.OwnAuthentication", "no.such.Middleware"]
        assert of_views(view) == []

    def test_unprotected_views_may_be_open(self, of_views):
        assert of_views(type("Open", (_Unprotected,), {"permission_classes": ()}).as_view()) == []


def __getattr__(name):
    # Imported late, as a middleware is: by its name.
    if name == "OwnAuthentication":
        from django.contrib.auth.middleware import AuthenticationMiddleware

        return type(name, (AuthenticationMiddleware,), {})
    raise AttributeError(name)


class RevisionMiddleware:
    """As that of django-reversion, which opens its transaction by a decorator."""

    atomic = True

    def __init__(self, get_response):
        self.get_response = self.create_revision(get_response, atomic=self.atomic)

    def create_revision(self, get_response, atomic):
        return transaction.atomic(get_response) if atomic else get_response


class PatientMiddleware(RevisionMiddleware):
    atomic = False


def in_a_transaction(get_response):
    def middleware(request):
        with transaction.atomic():
            return get_response(request)

    return middleware


# fmt: off
def with_row_security(get_response):
    def middleware(request):
        with transaction.atomic():

            with connection.cursor() as cursor:
                cursor.execute("SET LOCAL app.shop = 'acme'")

            return get_response(request)

    return middleware
# fmt: on


class AtomicMiddleware:
    @transaction.atomic
    def __call__(self, request):
        return self.get_response(request)


def in_two_transactions(get_response):
    def count_visits():
        with transaction.atomic():
            return Account.objects.count()

    def middleware(request):
        request.visits = count_visits()
        return get_response(request)

    return middleware


def with_comments(get_response):
    def middleware(request):
        """Needs neither HTTP_HOST nor atomic()."""
        # Nor does it say request.tenant = request.get_host().
        request.seen = request.urlconf, request.tenant
        return get_response(request)

    return middleware


def urls_by_host(get_response):
    def middleware(request):
        request.urlconf = "shop.urls"
        return get_response(request)

    return middleware


def shop_by_host(get_response):
    def middleware(request):
        request.shop = request.get_host().partition(".")[0]
        return get_response(request)

    return middleware


def city_by_host(get_response):
    def middleware(request):
        request.city = request.headers["Host"].partition(".")[0]
        return get_response(request)

    return middleware


def region_by_host(get_response):
    def middleware(request):
        request.region = request.META["SERVER_NAME"].partition(".")[0]
        return get_response(request)

    return middleware


class TestProjects:
    @pytest.mark.wide
    @pytest.mark.parametrize("setting", ["TENANT_APPS", "TENANT_TYPES", "TENANTS"])
    def test_tenants_get_no_table_of_keys(self, settings, monkeypatch, setting):
        of_tenants = ["shop"]
        kinds = {"public": {"APPS": ["django_idempotency"]}, "default": {"APPS": of_tenants}}
        setattr(settings, setting, of_tenants if setting == "TENANT_APPS" else kinds)
        settings.TENANT_MODEL, settings.HAS_MULTI_TYPE_TENANTS = "customers.Client", setting == "TENANT_TYPES"
        monkeypatch.setattr(apps, "is_installed", lambda name: (name, setting) == ("django_pgschemas", "TENANTS"))
        assert check_settings() == []
        of_tenants.append("django_idempotency.apps.IdempotencyConfig")
        (message,) = check_settings()
        assert (ids([message]), message.msg.startswith(setting)) == ({"E059"}, True)

    @pytest.mark.parametrize("engine", ["django_tenants.postgresql_backend", "django_pgschemas.postgresql", None])
    def test_schemas_for_tenants_need_a_scope_that_names_them(self, of_views, settings, add_database, engine):
        views = [_Protected.as_view(), idempotent_view(_plain), _Chooses.as_view(), _Handler.as_view()]
        assert of_views(*views) == []
        if engine:
            add_database(ENGINE=engine)
        else:
            settings.TENANT_MODEL = "customers.Client"
        try:
            messages = of_views(*views)
            assert len(messages) == len(views)
            assert ids(messages) == {"E024"}
            assert of_views(idempotent_view(scope=by_header)(_plain)) == []
            settings.IDEMPOTENCY = {"SCOPE": by_user}
            assert ids(of_views(*views)) == {"E024"}, "it has no tenant either"
            settings.IDEMPOTENCY = {"SCOPE": by_user_or_session}
            assert ids(of_views(*views)) == {"E024"}
            settings.IDEMPOTENCY = {"SCOPE": by_header}
            assert of_views(*views) == []
        finally:
            settings.DATABASES.get("other", {})["ENGINE"] = settings.DATABASES["default"]["ENGINE"]

    def test_each_policy_of_a_view_with_two_urls_is_judged(self, of_views, settings):
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.shop_by_host"]
        scoped = _Protected.as_view(idempotency_policy=IdempotencyPolicy(scope=by_header))
        optional = _Protected.as_view(idempotency_policy=IdempotencyPolicy(required=False))
        (message,) = of_views(scoped, optional, _Protected.as_view())
        assert ids([message]) == {"W042"}

    def test_a_middleware_is_not_judged_by_its_comments_or_for_reading_the_tenant(self, of_views, settings):
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.with_comments"]
        assert of_views(_Protected.as_view()) == []

    def test_hosts_whose_views_are_in_other_urlconfs(self, of_views, settings):
        assert of_views() == []
        settings.ROOT_HOSTCONF = "shop.hosts"
        assert ids(of_views(idempotent_view(scope=by_header)(_plain))) == {"W042"}
        settings.IDEMPOTENCY = {"FINGERPRINT": FingerprintRules(headers=["Host"])}
        assert of_views() == []

    @pytest.mark.parametrize(
        "how",
        [
            {"ROOT_HOSTCONF": "shop.hosts"},
            {"MIDDLEWARE": ["django.contrib.sites.middleware.CurrentSiteMiddleware"]},
            {"MIDDLEWARE": [f"{__name__}.urls_by_host"]},
            {"MIDDLEWARE": [f"{__name__}.shop_by_host"]},
            {"MIDDLEWARE": [f"{__name__}.city_by_host"]},
            {"MIDDLEWARE": [f"{__name__}.region_by_host"]},
            {"INSTALLED_APPS": ["django.contrib.sites"]},
        ],
    )
    def test_hosts_that_may_be_tenants(self, of_views, settings, monkeypatch, how):
        # The admin of an app that is installed here would register its models for all later tests.
        monkeypatch.setattr(admin, "autodiscover", lambda: None)
        view = _Protected.as_view()
        assert of_views(view) == []
        for name, value in how.items():
            setattr(settings, name, value if isinstance(value, str) else [*getattr(settings, name), *value])
        assert ids(of_views(view)) == {"W042"}
        settings.IDEMPOTENCY = {"FINGERPRINT": FingerprintRules(headers=["Host"])}
        assert of_views(view) == []

    def test_operations_of_tenants_with_a_database_each(self, of_views, settings, add_database):
        def found(**fields):
            policy = IdempotencyPolicy(**{"mode": IdempotencyMode.PHASED} | fields)
            return ids(of_views(_Protected.as_view(idempotency_policy=policy)))

        add_database("globex")
        settings.IDEMPOTENCY = {"DATABASES": ("default", "globex")}
        assert found() == set(), "no router chooses"
        settings.DATABASE_ROUTERS = [object()]
        assert found() == found(fingerprint=FingerprintRules(headers=["Host"])) == {"W056"}
        assert found(scope=by_header) == found(using="default") == found(mode=IdempotencyMode.LEASED) == set()

    def test_two_functions_of_one_name(self, of_views):
        """One key on both would answer with what the other one recorded."""

        def first(request):
            return HttpResponse()

        def second(request):
            return HttpResponse()

        first.__qualname__ = second.__qualname__ = "pay"
        protect = idempotent_view(scope=by_header)
        messages = of_views(protect(polite(first)), protect(polite(second)))
        assert ids(messages) == {"E025"}
        assert "pay" in messages[0].obj
        named = [idempotent_view(scope=by_header, endpoint=each.__name__)(bare(each)) for each in (first, second)]
        assert of_views(*named) == []

    def test_two_api_view_functions_that_a_decorator_gave_one_name(self, of_views):
        def first(request):
            return Response()

        def second(request):
            return Response()

        views = [idempotent(api_view(["POST"])(bare(each))) for each in (first, second)]
        assert ids(of_views(*views)) == {"E025"}

    def test_classes_that_a_factory_has_named_are_two_endpoints(self, of_views):
        def make(name):
            class Made(APIView):
                def post(self, request):
                    return Response()

            Made.__name__ = name
            return idempotent(Made.as_view())

        assert ids(of_views(make("Pay"), make("Pay"))) == {"E025"}
        assert of_views(make("Pay"), make("Refund")) == []

    @pytest.mark.wide
    def test_methods_of_a_model_admin_are_judged_like_functions(self, of_views):
        protect = idempotent_view(scope=by_header)

        class Orders(admin.ModelAdmin):
            @method_decorator(protect)
            @transaction.atomic
            def refund(self, request): ...

            @method_decorator([protect, transaction.atomic])
            def resend(self, request): ...

            @transaction.atomic
            @method_decorator(protect)
            def cancel(self, request): ...

            @method_decorator([transaction.atomic, protect])
            def close(self, request): ...

        orders = Orders(Account, admin.site)
        messages = of_views(*map(admin.site.admin_view, (orders.refund, orders.resend, orders.cancel, orders.close)))
        assert ids(messages) == {"E022"}
        assert [each.obj.rpartition(".")[2] for each in messages] == ["cancel", "close"]

    def test_one_view_on_two_routes_is_one_operation(self, of_views):
        view = idempotent_view(scope=by_header)(_plain)
        assert of_views(view, bare(view), polite(view), _Protected.as_view(), _Protected.as_view()) == []

    def test_two_views_that_were_given_one_name(self, of_views):
        policy = IdempotencyPolicy(endpoint="payments", scope=by_header)
        base = type("Base", (_Protected,), {"idempotency_policy": policy})
        messages = of_views(*(type(name, (base,), {}).as_view() for name in ("Charge", "Refund")))
        assert ids(messages) == {"W026"}

    @pytest.mark.wide
    def test_one_name_matters_only_for_methods_that_take_keys(self, of_views, settings):
        settings.IDEMPOTENCY = {"METHODS": ["POST"]}
        protect = idempotent_view(endpoint="payments", scope=by_header)
        (message,) = of_views(protect(_plain), protect(lambda request: None))
        assert "'payments' for POST" in message.msg

    def test_one_class_on_several_routes(self, of_views):
        """The arguments of as_view() are compared with each request."""
        decorate = idempotent_view(scope=by_header)
        routes = [{"template_name": "a.html"}, {"template_name": "b.html"}, {"extra_context": {"a": 1}}]
        assert of_views(*(decorate(CreateView.as_view(model=Account, **each)) for each in routes)) == []

    def test_actions_of_one_viewset_are_operations_of_their_own(self, settings):
        class Things(IdempotencyMixin, GenericViewSet):
            idempotency_policy = IdempotencyPolicy(endpoint="things")

            def create(self, request):
                return Response()

            @action(detail=False, methods=["post"])
            def act(self, request):
                return Response()

        router = SimpleRouter()
        router.register("things", Things, basename="thing")
        settings.ROOT_URLCONF = Site(router.urls)
        assert check_views() == []


class _Odd:
    """Answers to anything, as a mock does, and raises where that is inconvenient."""

    def __getattr__(self, name):
        if name in ("__wrapped__", "actions"):
            raise RuntimeError(name)
        return _Odd()

    def __call__(self, request):
        return HttpResponse()


class _Absent:
    """Stands for something that is not there at the moment, as proxies to what belongs to a request or a task do."""

    @property
    def __dict__(self):
        raise RuntimeError("working outside of it")

    def __call__(self, request):
        return HttpResponse()


def _holding(held):
    def view(request):
        return held(request)

    return view


class TestOddCallbacks:
    def test_nothing_in_a_urlconf_makes_it_fail(self, settings, of_views):
        looped = bare(_plain)
        looped.__wrapped__ = looped
        unfilled = _with_empty_cell()
        assert of_views(_Odd(), partial(_plain), _Odd().method, looped, unfilled, print, type("C", (), {})) == []
        protect = idempotent_view(scope=by_header, endpoint="absent")
        assert of_views(_Absent(), _holding(_Absent()), protect(_holding(_Absent()))) == []

    def test_included_and_prefixed_patterns_are_found(self, settings):
        from django.conf.urls.i18n import i18n_patterns

        inner = ([path("a/", marked((APIView,)).as_view())], "inner")
        deep = path("b/", include([path("c/", idempotent(lambda request: HttpResponse()))]))
        settings.ROOT_URLCONF = Site([path("x/", include(inner)), *i18n_patterns(deep)])
        assert len(check_views()) == 2

    def test_a_project_without_urls(self, settings):
        settings.ROOT_URLCONF = None
        assert check_views() == []

    def test_a_project_without_rest_framework(self, of_views, monkeypatch):
        monkeypatch.delitem(sys.modules, "rest_framework.views")
        assert of_views(idempotent_view(scope=by_header)(_plain)) == []

    @pytest.mark.full
    def test_a_project_of_nothing_but_django_and_this_app(self):
        """No users, no middleware, no REST framework: the checks run, and bring none of it in."""
        program = """
import sys
from django.conf import settings
settings.configure(
    INSTALLED_APPS=["django_idempotency"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    ROOT_URLCONF=(urls := type("urls", (), {})),
)
import django
django.setup()
from django.http import HttpResponse
from django.urls import path
from django_idempotency.http import idempotent_view
urls.urlpatterns = [path("", idempotent_view(endpoint="nothing")(lambda request: HttpResponse()))]
from django.core.checks import run_checks
print(sorted(message.id for message in run_checks(databases=["default"])))
print([name for name in ("rest_framework", "django.contrib.auth.models") if name in sys.modules])
"""
        done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
        found, loaded = done.stdout.splitlines()
        assert found == str([f"django_idempotency.{each}" for each in ("W008", "W023", "W031")])
        assert loaded == "[]"

    def test_nothing_of_the_project_is_called(self, of_views):
        def explosive(request):
            raise AssertionError("called")

        assert of_views(idempotent_view(scope=explosive, endpoint="explosive")(explosive)) == []


def _with_empty_cell():
    def view(request):
        return later(request)

    if view is None:
        later = None
    return view


@pytest.fixture
def cursor(db):
    """On PostgreSQL, in the transaction of the test: what it does to the schema is undone."""
    if connection.vendor != "postgresql":
        pytest.skip("about what PostgreSQL says of itself")
    with connection.cursor() as cursor:
        yield cursor


OF_KEYS = ("idempotency_key", "idempotency_key_in_flight", "idempotency_key_sealed")
OF_COUNTS = ("idempotency_outcome_count", "idempotency_oldest_in_flight")


@pytest.fixture
def role(cursor):
    """Go on as a role that may log in, and nothing else."""
    # Named after the database: roles belong to the whole server, where others test at the same time.
    name = connection.ops.quote_name(f"{connection.settings_dict['NAME']}_visitor")
    cursor.execute(f"CREATE ROLE {name}")

    def become(*tables):
        if tables:
            cursor.execute(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {', '.join(tables)} TO {name}")
        cursor.execute(f"SET LOCAL ROLE {name}")

    yield become
    if not connection.needs_rollback:
        cursor.execute("RESET ROLE")


@pytest.fixture
def any_database(django_db_setup, django_db_blocker):
    """Databases that a test adds may be connected to."""
    if connection.vendor != "postgresql":
        pytest.skip("about what PostgreSQL says of itself")
    with django_db_blocker.unblock():
        yield


def of_database():
    return check_databases(databases=["default"])


@pytest.mark.full
@pytest.mark.usefixtures("somebody_sweeps")
class TestDatabases:
    def test_a_migrated_database_is_sound(self, db):
        assert of_database() == []

    def test_only_databases_that_are_named_and_hold_keys_are_asked(self):
        assert check_databases() == check_databases(databases=[]) == check_databases(databases=["nowhere"]) == []

    def test_a_server_that_does_not_answer(self, any_database, add_database, settings):
        add_database(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT="1", PASSWORD="hush-hush")
        settings.IDEMPOTENCY = {"DATABASES": ("other",)}
        messages = check_databases(databases=["other"])
        assert ids(messages) == {"E030"}
        assert "hush" not in text(messages)

    def test_migrations_that_have_not_run_are_an_error_only_for_the_check_of_a_deployment(self, db, monkeypatch):
        MigrationRecorder(connection).migration_qs.filter(app="django_idempotency").delete()
        monkeypatch.setattr("sys.argv", ["manage.py", "check"])
        assert ids(of_database()) == {"W031"}
        monkeypatch.setattr("sys.argv", ["manage.py", "check", "--deploy"])
        assert [message.is_serious() for message in of_database()] == [True]

    @each(
        ("broken", "lacking"),
        [
            ("DROP FUNCTION idempotency_take_over_v1", "the function idempotency_take_over_v1"),
            ("DROP TABLE idempotency_key_in_flight", "the table idempotency_key_in_flight"),
            (
                "ALTER TABLE idempotency_key_in_flight DROP CONSTRAINT idempotency_key_in_flight_pkey",
                "the primary key of idempotency_key_in_flight",
            ),
            ("DROP TABLE idempotency_key CASCADE", "the partitioned table idempotency_key"),
            (
                "DROP TABLE idempotency_key CASCADE; CREATE TABLE idempotency_key (id uuid PRIMARY KEY)",
                "the partitioned table idempotency_key,",
            ),
        ],
    )
    def test_a_table_that_is_not_what_the_migrations_make(self, cursor, broken, lacking):
        with transaction.atomic():
            cursor.execute(broken)
            messages = of_database()
            transaction.set_rollback(True)
        assert ids(messages) == {"E032"}
        assert lacking in text(messages)

    def test_a_table_that_is_missing_does_not_stop_the_migrations_that_make_it(self, cursor, monkeypatch):
        monkeypatch.setattr(sys, "argv", ["manage.py", "migrate"])
        cursor.execute("DROP TABLE idempotency_key CASCADE")
        assert of_database() == []

    @pytest.mark.wide
    def test_a_project_may_run_its_tests_without_migrations(self, cursor, monkeypatch):
        monkeypatch.setattr(sys, "argv", ["manage.py", "test"])
        cursor.execute("DROP TABLE idempotency_key CASCADE")
        assert [(each.id, each.is_serious()) for each in of_database()] == [("django_idempotency.E032", False)]

    def test_a_server_whose_project_has_migrate_in_its_name_reports_a_missing_table(self, cursor, monkeypatch):
        monkeypatch.setattr(sys, "argv", ["gunicorn", "migratemate.wsgi"])
        cursor.execute("DROP TABLE idempotency_key CASCADE")
        assert ids(of_database()) == {"E032"}

    def test_a_replica(self, cursor):
        cursor.execute("SET LOCAL transaction_read_only = on")
        assert ids(of_database()) == {"E033"}

    def test_a_level_that_the_server_chooses(self, any_database, add_database, settings):
        """ALTER DATABASE or ALTER ROLE can set it, where no setting of Django's shows it."""
        options = "-c default_transaction_isolation=repeatable\\ read"
        add_database(NAME=connection.settings_dict["NAME"], OPTIONS={"options": options})
        settings.DATABASE_ROUTERS = [RouteTo("other", effects=True)]
        settings.IDEMPOTENCY = {"DATABASES": ("other",)}
        assert ids(check_databases(databases=["other"])) == {"E034"}
        assert "E034" in HEALTH, "status reports it too, since it can change from one day to the next"
        settings.IDEMPOTENCY = {"DATABASES": ("other",), "MODE": LEASED}
        with override_settings(ROOT_URLCONF=None):
            assert check_databases(databases=["other"]) == []

    def test_a_level_that_django_asks_for_overrides_the_servers(self, any_database, add_database, settings):
        options = {"options": "-c default_transaction_isolation=serializable", "isolation_level": 2}
        add_database(NAME=connection.settings_dict["NAME"], OPTIONS=options)
        settings.DATABASE_ROUTERS = [RouteTo("other", effects=True)]
        settings.IDEMPOTENCY = {"DATABASES": ("other",)}
        assert check_databases(databases=["other"]) == []

    def test_a_role_that_may_not_touch_the_table(self, cursor, role):
        role()
        messages = of_database()
        assert ids(messages) == {"E035"}
        assert "INSERT on idempotency_key_in_flight" in text(messages)

    @pytest.mark.full
    def test_status_reports_that_even_if_it_is_silenced(self, cursor, role, settings):
        """It hides all other faults, so the store would look healthy."""
        settings.SILENCED_SYSTEM_CHECKS = ["django_idempotency.E035"]
        role()
        assert ids(find_health_faults("default")) == {"E035"}

    @pytest.mark.full
    @pytest.mark.parametrize("command", ["migrate", "migrate_schemas", "migrate_with_timeouts", "safemigrate"])
    def test_that_does_not_stop_migrate(self, cursor, role, monkeypatch, command):
        """Many containers run it when they start, and most of their requests have no key."""
        monkeypatch.setattr(sys, "argv", ["manage.py", command])
        role()
        assert [(each.id, each.is_serious()) for each in of_database()] == [("django_idempotency.E035", False)]

    def test_the_rights_that_the_hint_names_are_enough(self, cursor, role):
        role(*OF_KEYS, *OF_COUNTS)
        assert of_database() == []

    def test_a_role_that_may_not_call_functions(self, cursor, role):
        """By default everybody may, which some administrators change."""
        cursor.execute("REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA public FROM PUBLIC")
        role(*OF_KEYS, *OF_COUNTS)
        messages = of_database()
        assert ids(messages) == {"E035"}
        assert "EXECUTE on idempotency_claim_v2" in text(messages)

    def test_row_level_security_that_hides_all_keys(self, cursor, role):
        cursor.execute("ALTER TABLE idempotency_key ENABLE ROW LEVEL SECURITY")
        cursor.execute("ALTER TABLE idempotency_key_sealed ENABLE ROW LEVEL SECURITY")
        cursor.execute("CREATE POLICY others ON idempotency_key TO pg_monitor USING (true)")
        cursor.execute("CREATE POLICY everybody ON idempotency_key_sealed USING (true)")
        role(*OF_KEYS, *OF_COUNTS)
        assert "needs a policy of row-level security on idempotency_key." in text(of_database())

    def test_row_level_security_that_hides_all_migrations(self, cursor, role):
        cursor.execute("ALTER TABLE django_migrations ENABLE ROW LEVEL SECURITY")
        role("ALL TABLES IN SCHEMA public")
        assert of_database() == []

    def test_a_first_migration_that_has_left_only_some_tables(self, cursor):
        cursor.execute("DELETE FROM django_migrations; DROP TABLE idempotency_oldest_in_flight")
        assert ids(of_database()) == {"W031"}

    def test_row_level_security_that_refuses_all_counts(self, cursor, role):
        cursor.execute("ALTER TABLE idempotency_outcome_count ENABLE ROW LEVEL SECURITY")
        role(*OF_KEYS, *OF_COUNTS)
        assert "needs a policy of row-level security on idempotency_outcome_count." in text(of_database())

    def test_what_counts_take_is_needed_where_there_are_counts(self, cursor, role, settings):
        role(*OF_KEYS)
        said = text(of_database())
        for table in OF_COUNTS:
            assert all(f"{right} on {table}" in said for right in ("SELECT", "INSERT", "UPDATE", "DELETE"))
        settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"COUNTS": False}
        assert "E035" not in ids(of_database())

    def test_no_partitions(self, cursor):
        drop_partitions(cursor, keep=timedelta(0))
        assert ids(of_database()) == {"W037"}

    @pytest.mark.parametrize(("days", "expected"), [(0, "E036"), (5, "W037"), (7, "W037"), (10, None)])
    def test_partitions_that_end_too_soon_for_a_role_that_cannot_make_more(self, cursor, role, days, expected):
        """Too few to record anything, fewer than two days to spare, too few for MAX_RETENTION, enough."""
        drop_partitions(cursor, keep=timedelta(days=days))
        role("ALL TABLES IN SCHEMA public")
        assert ids(of_database()) == ({expected} if expected else set())

    def test_the_longest_retention_of_any_view_counts(self, cursor, of_views):
        drop_partitions(cursor, keep=timedelta(days=5))
        of_views(idempotent_view(scope=by_header, retention=timedelta(days=7))(_plain))
        messages = of_database()
        assert ids(messages) == {"W037"}
        assert "records are kept for 7 days" in text(messages)

    def test_a_wait_in_which_the_owner_can_become_the_victim_of_a_deadlock(self, cursor, of_views, settings):
        cursor.execute("SET LOCAL deadlock_timeout = '400ms'")
        assert ids(of_database()) == {"W038"}
        settings.IDEMPOTENCY = {"MAX_WAIT": timedelta(seconds=0.7)}
        assert of_database() == []
        of_views(idempotent_view(scope=by_header, max_wait=timedelta(seconds=0.9))(_plain))
        assert ids(of_database()) == {"W038"}

    def test_a_wait_that_ends_as_if_the_store_were_down(self, cursor, of_views, settings):
        cursor.execute("SET LOCAL statement_timeout = '1500ms'")
        (message,) = of_database()
        assert (ids([message]), "after 1.5 s" in message.msg) == ({"W039"}, True)
        settings.IDEMPOTENCY = {"MAX_WAIT": timedelta(seconds=1.4)}
        assert of_database() == []
        of_views(idempotent_view(scope=by_header, max_wait=timedelta(seconds=1.6))(_plain))
        assert ids(of_database()) == {"W039"}
        cursor.execute("SET LOCAL statement_timeout = 0")
        assert of_database() == []


@pytest.fixture
def somebody_sweeps(monkeypatch):
    """What runs, and what does not, is another matter: ``test_checks_of_health``."""
    monkeypatch.setattr(history, "last_sweep", lambda alias: timedelta(0))


@pytest.mark.full
@each(("retention", "longest"), [(1 / 24, 7), (7, 7), (8.5, 8.5), (30, 30)])
def test_where_nobody_makes_partitions_it_is_said_two_days_before_claims_are_refused(
    settings, monkeypatch, retention, longest
):
    """What the check says, and what a process does that has just looked at the partitions."""
    retention, longest = timedelta(days=retention), timedelta(days=longest)
    settings.IDEMPOTENCY = {"RETENTION": retention, "MAX_RETENTION": longest}
    made_at = datetime(2026, 12, 1, 8, 1, tzinfo=timezone.utc)
    until = reach_of(find_missing([], made_at, longest), made_at)

    def said(now, *, may_create=False):
        return list(_cover("default", until - now, may_create, ()))

    def takes_claims(now):
        monkeypatch.setattr(coverage, "_reaches", {})
        monkeypatch.setattr(partitions, "read_reach", lambda _connection: until - now)
        return coverage.is_covered("default", retention)

    second = timedelta(seconds=1)
    last = until - retention - timedelta(hours=1)
    first_said = last - timedelta(days=2) + second
    assert said(first_said - second - (longest - retention)) == []
    assert ids(said(first_said - (longest - retention))) == {"W037"}, "a function may have the longest retention"
    assert ids(said(first_said)) == {"W037"}
    assert "Claims are refused with 503 in 2.0 days, if nobody makes more." in text(said(first_said))
    assert (ids(said(last)), takes_claims(last)) == ({"W037"}, True)
    assert (ids(said(last + second)), takes_claims(last + second)) == ({"E036"}, False)
    (of_whoever_may_make_them,) = said(last + second, may_create=True)
    assert ids([of_whoever_may_make_them]) == {"W037"}
    assert "If nobody makes more, a request has to." in of_whoever_may_make_them.msg


def drop_partitions(cursor, keep):
    """Leave the partitions that begin before ``keep`` from now; none at all for 0."""
    cursor.execute(
        r"""
        SELECT inhrelid::regclass::text FROM pg_inherits JOIN pg_class AS c ON c.oid = inhrelid
        WHERE inhparent = 'idempotency_key_sealed'::regclass AND (
            %s = interval '0'
            OR (regexp_match(pg_get_expr(relpartbound, c.oid), 'FROM \(''([^'']+)'))[1]::timestamptz > now() + %s
        )
        """,
        [keep, keep],
    )
    for (name,) in cursor.fetchall():
        cursor.execute(f"DROP TABLE {name}")


def test_a_decorator_that_may_be_all_the_access_control_of_a_view(of_views):
    def webhook(decorator, permission):
        class Webhook(IdempotencyMixin, APIView):
            permission_classes = (permission,)
            idempotency_policy = IdempotencyPolicy(scope=by_header)
            post = decorator(lambda view, request: Response())

        return Webhook.as_view()

    for unknown in (bare, Holder, method_decorator(polite)):
        assert ids(of_views(webhook(unknown, AllowAny))) == {"W045"}
    assert not of_views(webhook(polite, IsAuthenticated))
    for harmless in (idempotent, transaction.atomic, method_decorator([csrf_exempt, transaction.atomic])):
        assert not of_views(webhook(harmless, AllowAny))
    assert not of_views(webhook(translation.override("en"), AllowAny))
