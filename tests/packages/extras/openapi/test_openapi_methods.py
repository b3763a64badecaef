"""The schema of drf-spectacular shows which methods need a key, and which only take one."""

import pytest
from drf_spectacular.generators import SchemaGenerator

from django_idempotency import IdempotencyMode, IdempotencyPolicy
from django_idempotency.drf import IdempotencyMixin, PreconditionMixin
from tests.support.sites.accounts import routes


@pytest.fixture
def describe(settings):
    settings.REST_FRAMEWORK = settings.REST_FRAMEWORK | {"DEFAULT_SCHEMA_CLASS": "drf_spectacular.openapi.AutoSchema"}

    def describe(**attributes):
        patterns = routes(IdempotencyMixin, PreconditionMixin, **attributes)
        return SchemaGenerator(patterns=patterns).get_schema(public=True)["paths"]["/accounts/{id}/"]

    return describe


def find_required(operations):
    """Return whether the key is required, for each method that takes one."""
    return {
        method: parameter.get("required", False)
        for method, operation in operations.items()
        for parameter in operation["parameters"]
        if parameter["name"] == "Idempotency-Key"
    }


def test_the_key_of_a_put_or_delete_is_optional(describe):
    operations = describe()
    assert find_required(operations) == {"patch": True, "put": False, "delete": False}
    assert {"409", "412", "422"} <= operations["delete"]["responses"].keys()
    assert "missing-key" in operations["patch"]["responses"]["400"]["description"]
    assert "missing-key" not in operations["put"]["responses"]["400"]["description"]


@pytest.mark.parametrize("fields", [{"methods": ["PATCH"]}, {"mode": IdempotencyMode.PHASED}])
def test_a_method_whose_key_is_ignored_shows_none(describe, fields):
    assert find_required(describe(idempotency_policy=IdempotencyPolicy(**fields))) == {"patch": True}
