"""Send a value through a record, by a function or by a view."""

import json
from unittest.mock import patch

from django.http import JsonResponse
from django.test import RequestFactory

from django_idempotency import IdempotencyMode
from django_idempotency.http import idempotent_view
from django_idempotency.operations import operation
from django_idempotency.operations.definitions import registry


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
