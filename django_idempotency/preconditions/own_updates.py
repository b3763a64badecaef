"""Tell what a request has set by ``QuerySet.update()`` from another writer's change. Its instance shows neither."""

# ruff: noqa: SLF001 - Django documents these attributes of models.
from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from django.db import connections
from django.db.models import Field, Model

from ..internals.django.db import TransparentWrapper


class OwnUpdates(TransparentWrapper):
    """An execute wrapper that remembers each UPDATE."""

    def __init__(self) -> None:
        self._statements: list[tuple[str, Any]] = []

    def __call__(self, execute: Callable[..., Any], sql: object, params: Any, many: bool, context: Any) -> Any:
        result = execute(sql, params, many, context)
        if isinstance(sql, str) and sql.startswith("UPDATE ") and isinstance(params, (list, tuple)) and not many:
            self._statements.append((sql, params))
        return result

    def find_values(self, instance: Model, field: Field[Any, Any], alias: str) -> Iterator[object]:
        """Yield each plain value that was given to this column, by a statement that names the primary key."""
        connection = connections[alias]
        quote = connection.ops.quote_name
        table = field.model._meta
        pk = table.pk.get_db_prep_value(instance.pk, connection)
        for sql, params in self._statements:
            assignments = sql.partition(" WHERE ")[0]
            before, is_assigned, _ = assignments.partition(f" {quote(str(field.column))} = %s")
            is_of_table = sql.startswith(f"UPDATE {quote(table.db_table)} ")
            if is_assigned and is_of_table and pk in params[assignments.count("%s") :]:
                yield params[before.count("%s")]
