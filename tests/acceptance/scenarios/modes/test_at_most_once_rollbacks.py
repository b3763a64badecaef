"""Operators are told that an interrupted request was rolled back, but only if its worker has seen that."""

import json
from functools import wraps

import pytest
from django.contrib import admin
from django.db import transaction
from django.http import JsonResponse
from django.template.response import SimpleTemplateResponse
from django.urls import path
from rest_framework.exceptions import APIException

from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from tests.acceptance.scenarios.site import effect, problem, rows
from tests.acceptance.scenarios.ways import Reply, function, viewset
from tests.integration.admin.action_helpers import page_of, staff
from tests.integration.management.helpers import command

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

MODE = {"mode": "at_most_once"}


def raising(error):
    def handler(call):
        effect()
        raise error

    return handler


def answers_500(call):
    effect()
    return Reply(500)


def fails_in_rendering(request):
    effect()
    return SimpleTemplateResponse("missing.html")


def fails_after_commit(call):
    effect()
    transaction.on_commit(lambda: 1 / 0)
    return Reply(500)


def catching(view, *, rolls_back=False):
    @wraps(view)
    def wrapper(request):
        try:
            return view(request)
        except KeyError:
            transaction.set_rollback(rolls_back)
            return JsonResponse({}, status=500)

    return wrapper


def assert_told(site, view, *, is_rolled_back):
    site.add(view)
    site.urlpatterns.append(path("admin/", admin.site.urls))
    assert (site.send().status_code, problem(site.send())) == (500, "interrupted")
    assert rows() == (0 if is_rolled_back else 1)
    key = IdempotencyKey.objects.get()
    for text in (staff("view").get(page_of(key)).text, command("show", key.key)[0]):
        assert ("was rolled back" in text, "may still have happened" in text) == (is_rolled_back, is_rolled_back)
    (record,) = json.loads(command("show", key.key, "--json")[0])["databases"][0]["records"]
    assert record["rolled_back"] is (is_rolled_back or None)


ROLLED_BACK = {
    "function": lambda: function(raising(KeyError), MODE),
    "viewset": lambda: viewset(raising(KeyError), MODE),
    "APIException": lambda: viewset(raising(APIException), MODE),
    "caught and rolled back": lambda: catching(function(raising(KeyError), MODE), rolls_back=True),
}
COMMITTED = {
    "caught around a function": lambda: catching(function(raising(KeyError), MODE)),
    "caught around a viewset": lambda: catching(viewset(raising(KeyError), MODE)),
    "answered": lambda: function(answers_500, MODE),
    "rendering": lambda: idempotent_view(**MODE)(fails_in_rendering),
    "on_commit": lambda: function(fails_after_commit, MODE),
    "non_atomic_requests": lambda: transaction.non_atomic_requests(function(raising(KeyError), MODE)),
}


@pytest.mark.parametrize("case", ROLLED_BACK)
def test_a_rollback_is_told(site, in_atomic_requests, case):
    in_atomic_requests()
    assert_told(site, ROLLED_BACK[case](), is_rolled_back=True)


@pytest.mark.parametrize("case", COMMITTED)
def test_no_rollback_is_told_of_writes_that_have_committed(site, in_atomic_requests, case):
    in_atomic_requests()
    assert_told(site, COMMITTED[case](), is_rolled_back=False)


def test_the_rollback_of_another_database_is_not_told(site, other, in_atomic_requests):
    in_atomic_requests(alias=other)
    assert_told(site, function(raising(KeyError), MODE), is_rolled_back=False)
