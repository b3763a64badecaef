"""A retry finds its record although a deployment has renamed its view."""

import sys
from datetime import timedelta
from types import ModuleType

import pytest
from django.contrib import admin
from django.contrib.auth.models import Group
from django.db import connection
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
from django_idempotency.http import idempotent_view
from django_idempotency.http.special_cases import renamed_views
from django_idempotency.models import IdempotencyKey, OutcomeCount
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


class Urls:
    def __init__(self, patterns):
        self.urlpatterns = patterns


@pytest.fixture
def deploy(monkeypatch, settings):
    """Start a new worker, whose module ``renamed_shop`` has one view of this name."""

    def deploy(name, mode="atomic", others=(), fails=False):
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
        monkeypatch.setattr(renamed_views, "FIRST_WAIT", 60)
        settings.ROOT_URLCONF = Urls([path("orders", view), path("gifts", view), *others])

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
    assert count_queries("b") == usual
    count("renamed_shop.old:POST")
    deploy("new", others=others)
    assert count_queries("c") == usual + 1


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
