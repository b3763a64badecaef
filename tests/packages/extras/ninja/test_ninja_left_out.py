"""``protect()`` reports only the operations of Django Ninja that have no protection of their own."""

import pytest
from django.db import connection
from django.urls import path
from ninja import NinjaAPI
from ninja.security import django_auth

from django_idempotency.ninja import idempotent
from django_idempotency.urls import protect
from tests.integration.urls.views import assert_replayed, order


def create(request):
    return order(request)


def change(request):
    return order(request)


@pytest.mark.django_db(transaction=True)
def test_of_two_operations_at_one_url_only_the_unprotected_one_is_counted(serve, send, left_out, monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", value=True)
    api = NinjaAPI(auth=django_auth, urls_namespace="left-out")
    api.post("/orders")(idempotent(create))
    api.patch("/orders")(change)
    serve([path("", protect(api.urls, mode="atomic", strict=False))])
    assert_replayed(send("/orders"), send("/orders"))
    assert send("/orders", "PATCH").status_code == 201
    assert left_out == [f"{__name__}.change:PATCH"]
