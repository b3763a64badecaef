"""A retry finds its record although a deployment has renamed its view."""

import os
import subprocess
import sys
import threading
import time
from datetime import timedelta
from types import ModuleType
from unittest.mock import patch

import pytest
from django.contrib import admin
from django.contrib.auth.models import Group
from django.db import connection
from django.db.backends.signals import connection_created
from django.db.models.sql.compiler import SQLCompiler
from django.http import JsonResponse
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import path
from django.utils import timezone
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.admin import IdempotentModelAdmin
from django_idempotency.drf import IdempotencyMixin
from django_idempotency.http import idempotent_view, renamed_views
from django_idempotency.models import IdempotencyKey, OutcomeCount
from django_idempotency.monitoring import history
from django_idempotency.operations import operation
from django_idempotency.urls import protect

pytestmark = pytest.mark.django_db(transaction=True)


def order():
    return Group.objects.create(name=f"order {Group.objects.count()}").pk


@operation("tests.renamed_views.order")
def ordering(op):
    return op.finish(order, status=201)


def ann(request):
    return request.headers.get("Caller", "ann")


@pytest.fixture
def deploy(monkeypatch, settings):
    """Start a new worker, whose module ``renamed_shop`` has one view of this name."""

    def deploy(name, mode="atomic", others=(), fails=False, urlconf="shop_urls"):
        def view(request):
            if mode == "phased":
                return JsonResponse({}, status=ordering().status)
            return JsonResponse({"id": order()}, status=500 if fails else 201)

        view.__module__, view.__name__, view.__qualname__ = "renamed_shop", name, name
        view = idempotent_view(mode=IdempotencyMode(mode), scope=ann)(view)
        module, known = ModuleType("renamed_shop"), {}
        setattr(module, name, view)
        monkeypatch.setitem(sys.modules, "renamed_shop", module)
        monkeypatch.setattr(renamed_views, "within_test_environment", lambda: False)
        monkeypatch.setattr(renamed_views, "_names_by_alias", lambda: known)
        urls = ModuleType(urlconf)
        urls.urlpatterns = [path("orders", view), path("gifts", view), *others]
        monkeypatch.setitem(sys.modules, urlconf, urls)
        settings.ROOT_URLCONF = urlconf

    return deploy


def count(endpoint, outcome="new", ago=timedelta()):
    OutcomeCount.objects.create(minute=timezone.now() - ago, endpoint=endpoint, outcome=outcome, n=1)


def send(url="/orders", key="k", **headers):
    return Client(raise_request_exception=False).post(url, {"a": 1}, headers={"Idempotency-Key": key, **headers})


def count_queries(key):
    with CaptureQueriesContext(connection) as queries:
        assert send(key=key).status_code == 201
    return len(queries)


@pytest.mark.parametrize("mode", [mode.value for mode in IdempotencyMode])
def test_the_retry_of_a_renamed_view_is_replayed(deploy, mode):
    deploy("old", mode)
    first = send()
    count("renamed_shop.old:POST")
    ids = [*IdempotencyKey.objects.values_list("id")]
    deploy("new", mode)
    retry = send()
    assert Group.objects.count() == 1
    assert (retry.status_code, retry.content, retry["Idempotent-Replayed"]) == (201, first.content, "true")
    assert [*IdempotencyKey.objects.values_list("id")] == ids


@pytest.mark.wide
def test_an_interrupted_record_is_found_although_its_count_was_lost(deploy):
    deploy("old", "at_most_once", fails=True)
    send()
    deploy("new", "at_most_once")
    assert send().json()["type"].endswith("interrupted")
    assert Group.objects.count() == 1


@pytest.mark.wide
def test_a_running_request_of_the_former_name_keeps_its_retry_waiting(deploy):
    deploy("old", "leased")
    send()
    running = {"sealed_at": None, "expires_at": None, "response_status": None}
    IdempotencyKey.objects.update(state="in_flight", lease_expires_at=timezone.now() + timedelta(days=1), **running)
    deploy("new", "leased")
    assert send().status_code == 409


@pytest.mark.wide
def test_another_caller_or_url_does_not_get_the_record_of_a_former_name(deploy):
    deploy("old")
    send()
    count("renamed_shop.old:POST")
    deploy("new")
    assert [each.get("Idempotent-Replayed") for each in (send(Caller="bob"), send("/gifts"))] == [None, None]
    assert Group.objects.count() == 3


class Plain(APIView):
    def post(self, request):
        return Response({})


class Chosen(IdempotencyMixin, Plain):
    idempotency_policy = IdempotencyPolicy(endpoint="orders.create")


class GroupAdmin(IdempotentModelAdmin):
    pass


@pytest.mark.wide
def test_a_request_sends_one_more_query_only_once_a_name_has_vanished(deploy):
    site = admin.AdminSite(name="office")
    site.register(Group, GroupAdmin)
    others = [
        path("office/", site.urls),
        path("chosen", Chosen.as_view()),
        *protect([path("p", Plain.as_view())], mode="atomic"),
    ]
    deploy("new", others=others)
    send()
    usual = count_queries("a")
    for name in ("office.auth.group", "orders.create", "orders", f"{__name__}.Plain", "renamed_shop.new"):
        count(f"{name}:POST")
    count("tasks.gone:RUN")
    count("eu.shard", "sweep")
    count("renamed_shop.ancient:POST", ago=timedelta(days=4000))
    deploy("new", others=others)
    send(key="first")
    assert count_queries("b") == usual
    count("renamed_shop.old:POST")
    deploy("new", others=others)
    send(key="first-again")
    assert count_queries("c") == usual + 1


@pytest.mark.wide
@pytest.mark.parametrize("names", [1, 30])
def test_the_search_for_a_new_key_is_one_statement_that_the_orm_need_not_build(deploy, names):
    def count_work(key):
        deploy("new")
        send(key=f"before-{key}")
        with patch.object(SQLCompiler, "as_sql", autospec=True, side_effect=SQLCompiler.as_sql) as build:
            return count_queries(key), build.call_count

    sent, built = count_work("a")
    for number in range(names):
        count(f"renamed_shop.old{number}:POST")
    assert count_work("b") == (sent + 1, built)


@pytest.mark.wide
def test_a_record_is_found_among_several_former_names(deploy):
    deploy("old")
    send()
    for name in ("first", "old", "older", "oldest"):
        count(f"renamed_shop.{name}:POST")
    deploy("new")
    assert (send()["Idempotent-Replayed"], Group.objects.count()) == ("true", 1)


@pytest.mark.wide
def test_counts_that_cannot_be_read_do_not_harm_a_request(deploy, monkeypatch, caplog):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    deploy("new")
    with connection.cursor() as cursor:
        cursor.execute("ALTER TABLE idempotency_outcome_count RENAME TO hidden_counts")
        try:
            assert send().status_code == 201
        finally:
            cursor.execute("ALTER TABLE hidden_counts RENAME TO idempotency_outcome_count")
    assert Group.objects.count() == 1
    assert "OutcomeCount cannot be read" in caplog.text


def count_as_worker(endpoint):
    history.add_counts(connection, {(int(time.time() // 60), endpoint, "new"): 1})


@pytest.mark.parametrize(("urlconf", "orders"), [("shop_urls", 1), ("shipping_urls", 2)])
def test_only_the_project_that_has_counted_a_name_takes_it_for_a_former_one(deploy, urlconf, orders):
    deploy("old")
    send()
    count_as_worker("renamed_shop.old:POST")
    deploy("new", urlconf=urlconf)
    assert (send().status_code, Group.objects.count()) == (201, orders)
    assert history.totals(since=timedelta(days=1)) == {"renamed_shop.old:POST": {"new": 1}}


@pytest.mark.wide
def test_a_name_that_two_projects_have_counted_is_searched_by_both(deploy):
    deploy("old", urlconf="shipping_urls")
    count_as_worker("renamed_shop.old:POST")
    deploy("old")
    send()
    count_as_worker("renamed_shop.old:POST")
    deploy("new")
    assert send()["Idempotent-Replayed"] == "true"


class Steps(IdempotencyMixin, APIView):
    authentication_classes = permission_classes = ()

    def get_idempotency_policy(self):
        return IdempotencyPolicy(endpoint=f"orders.{self.request.headers['Step']}", scope=ann)

    def post(self, request):
        return Response({"id": order()}, status=201)


def test_a_view_that_names_its_endpoint_searches_no_former_name(deploy):
    for step in ("reserve", "confirm"):
        deploy("new", others=[path("steps", Steps.as_view())])
        assert "Idempotent-Replayed" not in send("/steps", Step=step)
        count_as_worker(f"orders.{step}:POST")
    assert Group.objects.count() == 2


@pytest.mark.parametrize("mode", ["atomic", "at_most_once"])
def test_the_first_request_reads_the_names_on_its_own_connection(deploy, monkeypatch, mode):
    """Behind a pooler, the transaction of ATOMIC_REQUESTS may hold the only one."""
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    deploy("old", mode)
    send()
    count("renamed_shop.old:POST")
    deploy("new", mode)
    opened = []

    def note(connection, **_):
        opened.append(connection)

    connection_created.connect(note)
    try:
        assert send()["Idempotent-Replayed"] == "true"
        deploy("new", mode)
        assert send(key="new").status_code == 201
    finally:
        connection_created.disconnect(note)
    assert opened == []


@pytest.mark.wide
def test_a_thread_finds_the_names_that_old_workers_count_later(deploy, monkeypatch):
    monkeypatch.setattr(renamed_views, "SECONDS_BETWEEN_LOOKS", 0.0)
    monkeypatch.setattr(renamed_views, "_is_in_memory", lambda alias: False)  # That of the tests is shared.
    deploy("old")
    send()
    deploy("new")
    send(key="first")
    count("renamed_shop.old:POST")
    monkeypatch.setattr(renamed_views, "SECONDS_BETWEEN_LOOKS", 60.0)
    send(key="second")
    for thread in threading.enumerate():
        if thread.name == "idempotency-names":
            thread.join()
    assert send()["Idempotent-Replayed"] == "true"


IN_MEMORY = """
import threading, django
from django.conf import settings
settings.configure(
    SECRET_KEY="x", ALLOWED_HOSTS=["*"], ROOT_URLCONF="__main__", IDEMPOTENCY={"COUNTS": False},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
from django import core, http, test, urls
from django_idempotency.http import idempotent_view
from django_idempotency.http import renamed_views
renamed_views.SECONDS_BETWEEN_LOOKS = 0
core.management.call_command("migrate", verbosity=0)
urlpatterns = [urls.path("", idempotent_view(scope=lambda request: "ann")(lambda request: http.HttpResponse()))]
for key in "ab":
    assert test.Client().post("/", headers={"Idempotency-Key": key}).status_code == 200
for thread in threading.enumerate():
    if thread.name == "idempotency-names":
        thread.join()
"""


@pytest.mark.wide
def test_sqlite_in_memory_gets_no_warning():
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    done = subprocess.run(
        [sys.executable, "-c", IN_MEMORY], env=environment, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
