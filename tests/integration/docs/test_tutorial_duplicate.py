"""The tutorial runs on SQLite, and says what its slow view answers on PostgreSQL."""

import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group, User
from django.db import connection
from rest_framework import serializers
from rest_framework.test import APIRequestFactory, force_authenticate

from tests.support.repository.recipes import run_recipe

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed")]


class OrderSerializer(serializers.Serializer):
    def create(self, validated_data):
        return Group.objects.create(name="an order")


def test_on_postgresql_the_duplicate_of_the_slow_view_gets_409_and_its_retry_gets_the_replay(monkeypatch):
    if connection.vendor != "postgresql":
        pytest.skip("The tutorial says this of PostgreSQL.")
    monkeypatch.setitem(sys.modules, "tutorial.models", SimpleNamespace(Order=Group))
    monkeypatch.setitem(sys.modules, "tutorial.serializers", SimpleNamespace(OrderSerializer=OrderSerializer))
    recipe = run_recipe("../tutorial/index.md", "time.sleep(2)", __package__="tutorial")
    view = recipe.OrderViewSet.as_view({"post": "create"})
    alice = User.objects.create(username="alice")
    duplicates = []

    def post():
        request = APIRequestFactory().post("/", {}, format="json", headers={"Idempotency-Key": "cart-1003"})
        force_authenticate(request, alice)
        return view(request)

    def post_and_disconnect():
        try:
            return post()
        finally:
            connection.close()

    def outlast_a_duplicate(seconds):
        with ThreadPoolExecutor() as pool:
            duplicates.append(pool.submit(post_and_disconnect).result())

    # The view's two seconds last until the duplicate has its answer, so that no clock decides the test.
    clock = SimpleNamespace(sleep=outlast_a_duplicate)
    monkeypatch.setitem(recipe.OrderViewSet.perform_create.__globals__, "time", clock)
    first, retry = post(), post()
    assert [response.status_code for response in (first, *duplicates, retry)] == [201, 409, 201]
    assert (retry["Idempotent-Replayed"], Group.objects.count()) == ("true", 1)
