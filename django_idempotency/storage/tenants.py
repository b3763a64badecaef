"""Carry the schema of django-tenants or django-pgschemas to whoever sends a task or finishes an operation.

A project must create its schemas outside protected views and functions. The ``tenant`` of ``once`` is
``connection.schema_name`` under django-tenants, read from the connection of TENANT_DB_ALIAS if that is set, and
``get_current_schema().schema_name`` under django-pgschemas.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from typing import Any, TypeVar

from django.apps import apps
from django.db import connections
from django.db.models import Model
from django.utils.module_loading import import_string

from ..core.contexts import contextmanager
from ..core.errors import NeedsReview
from ..scopes import connections_of_tenants

_Result = TypeVar("_Result")

_PGSCHEMAS = "django_pgschemas"
"""Used instead of a database alias, because django-pgschemas has one current schema for all connections."""


def read_schemas() -> dict[str, str]:
    """Return the schema of each connection that has tenants."""
    if apps.is_installed(_PGSCHEMAS):
        return {_PGSCHEMAS: import_string("django_pgschemas.schema.get_current_schema")().schema_name}
    chosen: list[Any] = connections_of_tenants()
    return {each.alias: each.schema_name for each in chosen if hasattr(each, "set_tenant")}


@contextmanager
def in_schemas(schemas: Mapping[str, str], *, must_exist: bool = False) -> Iterator[None]:
    """Activate the schemas that :func:`read_schemas` has returned, and restore the present ones afterwards.

    :param must_exist: check that the schema exists, and activate the tenant's model instance, as the middleware does.
    :raises NeedsReview: a schema cannot be entered. The queries would go to the public one instead.
    """
    present = read_schemas()
    with ExitStack() as stack:
        for alias, schema in schemas.items():
            if alias not in present:
                raise NeedsReview(f"its tenant has the schema {schema!r}, but this process has no tenants on {alias!r}")
            is_entered = present[alias] == schema
            if is_entered and _has_row(alias):
                continue  # The tenant's model instance is active already.
            tenant = _load_tenant(alias, schema) if must_exist else None
            if is_entered and tenant is None:
                continue  # The schema is active, and there is no instance to add.
            if alias == _PGSCHEMAS:
                stack.enter_context(tenant or import_string("django_pgschemas.schema.Schema").create(schema))
                continue
            connection: Any = connections[alias]
            stack.callback(connection.set_tenant, connection.tenant)
            if tenant is None:
                connection.set_schema(schema)
            else:
                connection.set_tenant(tenant)
        yield


def _has_row(alias: str) -> bool:
    """Return whether the present tenant is a row. ``schema_context()`` sets only the name of a schema."""
    if alias == _PGSCHEMAS:
        return isinstance(import_string("django_pgschemas.schema.get_current_schema")(), Model)
    return isinstance(getattr(connections[alias], "tenant", None), Model)


def _load_tenant(alias: str, schema: str) -> Any:
    """Return the row of the tenant, or None if the schema has none, as the public one may."""
    connection = connections_of_tenants()[-1] if alias == _PGSCHEMAS else connections[alias]
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1 FROM pg_catalog.pg_namespace WHERE nspname = %s", [schema])
        if cursor.fetchone() is None:
            raise NeedsReview(f"the schema {schema!r} of its tenant does not exist any more")
    package = _PGSCHEMAS if alias == _PGSCHEMAS else "django_tenants"
    model = import_string(f"{package}.utils.get_tenant_model")()
    if model is None:
        return None
    return model._default_manager.using(connection.alias).filter(schema_name=schema).first()  # noqa: SLF001


def pack_schemas() -> bytes:
    return json.dumps(read_schemas()).encode()


def call_in_schemas(packed: bytes, function: Callable[..., _Result], *args: object) -> _Result:
    with in_schemas(json.loads(packed)):
        return function(*args)
