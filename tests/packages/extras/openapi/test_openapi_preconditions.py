"""The schema of drf-spectacular shows preconditions."""

import pytest
from drf_spectacular.generators import SchemaGenerator
from drf_spectacular.openapi import AutoSchema
from drf_spectacular.validation import validate_schema
from rest_framework.decorators import action

from django_idempotency.drf import IdempotencyMixin, PreconditionMixin
from tests.support.sites.accounts import routes


def headers_of(operation):
    return {each["name"]: each["required"] for each in operation["parameters"] if each["in"] == "header"}


@pytest.mark.parametrize(("mixins", "key"), [((), {}), ((IdempotencyMixin,), {"Idempotency-Key": True})])
def test_the_schema_has_the_tag_the_preconditions_and_their_refusals(mixins, key):
    patterns = routes(*mixins, PreconditionMixin, schema=AutoSchema(), precondition_required=True, create_by_put=True)
    schema = SchemaGenerator(patterns=patterns).get_schema(public=True)
    validate_schema(schema)
    one = schema["paths"]["/accounts/{id}/"]
    assert headers_of(one["patch"]) == {"If-Match": True, **key}
    assert headers_of(one["put"]) == {"If-Match": False, "If-None-Match": False, **dict.fromkeys(key, False)}
    of_key = {"400", "409", "410", "422", "503"} if key else set()
    assert set(one["put"]["responses"]) == {"200", "201", "412", "428"} | of_key
    assert "ETag" in one["get"]["responses"]["200"]["headers"]
    assert "headers" not in schema["paths"]["/accounts/"]["get"]["responses"]["200"]


@pytest.mark.parametrize("options", [{}, {"precondition_required": True}])
def test_the_schema_requires_the_tag_of_an_action_only_if_the_action_does(options):
    @action(detail=True, methods=["post"], **options)
    def close(view, request, pk): ...

    patterns = routes(PreconditionMixin, schema=AutoSchema(), precondition_required=True, close=close)
    schema = SchemaGenerator(patterns=patterns).get_schema(public=True)
    assert headers_of(schema["paths"]["/accounts/{id}/close/"]["post"]) == {"If-Match": bool(options)}
