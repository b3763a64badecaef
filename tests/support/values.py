"""Send a value through a record, by a function or by a view."""

import json
from unittest.mock import patch

import pytest
from django.http import JsonResponse
from django.test import RequestFactory

from django_idempotency import IdempotencyMode, functions
from django_idempotency.core.values.registry import _types
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.operations import operation
from django_idempotency.operations.definitions import registry


@pytest.fixture(autouse=True)
def own_types():
    with patch.dict(_types):
        yield


@pytest.fixture
def echo(db):
    """A function under one key that returns its argument, and counts its ``runs``."""
    with patch.dict(functions._functions):

        @once(key=lambda value: "the key", name="tests.echo")
        def echo(value):
            echo.runs += 1
            return value

        echo.runs = 0
        yield echo


def answer_twice(value):
    """Return the JSON of a response and of its replay, from an operation that passes the value through a phase."""

    def pay(op, *, value):
        reserved = op.phase("reserve", lambda: value)
        return op.finish(lambda: reserved)

    @idempotent_view(mode=IdempotencyMode.PHASED, scope=lambda request: "acme", endpoint="pay")
    def view(request):
        return JsonResponse(declared(value=value).data, status=201, safe=False)

    with patch.dict(registry):
        declared = operation("tests.pay")(pay)
        return [json.loads(view(RequestFactory().post("/", headers={"Idempotency-Key": "k"})).content) for _ in "12"]
