"""Carry the schema of django-tenants to whoever sends a task. tenant-schemas-celery reads it from the connection."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, TypeVar

from django.db import connections

from .scopes import connections_of_tenants

_Result = TypeVar("_Result")


def pack_schemas() -> bytes:
    """Return one line with the schema of each connection."""
    chosen: list[Any] = connections_of_tenants()
    return json.dumps({each.alias: each.schema_name for each in chosen if hasattr(each, "set_tenant")}).encode()


def call_in_schemas(packed: bytes, function: Callable[..., _Result], *args: object) -> _Result:
    with ExitStack() as stack:
        for alias, schema in json.loads(packed).items():
            connection: Any = connections[alias]
            if connection.schema_name != schema:
                stack.callback(connection.set_tenant, connection.tenant)
                connection.set_schema(schema)
        return function(*args)
