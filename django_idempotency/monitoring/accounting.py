"""Finds what accounts here for the derived keys and references that another system lists."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any

from django.core.exceptions import ValidationError
from django.db.models import Field

from ..conf import current
from ..core.derivation import derive_key
from ..models import IdempotencyKey

_CHUNK = 900  # SQLite may take only 999 parameters.


def find_records(alias: str, listed: Collection[str], steps: Sequence[str]) -> Iterator[tuple[str, int | None]]:
    """Yield each listed key that derives from a record, with the status of its response, or None if it is in flight.

    A sealed record has no steps any more, so its keys are derived again. It may be much older than its calls, so all
    records are read.
    """
    namespace = current().DERIVED_KEY_NAMESPACE or None
    records = IdempotencyKey.objects.using(alias).order_by("id").values_list("id", "scope", "key", "response_status")
    rest = records
    while steps and (chunk := list(rest[:_CHUNK])):
        for _, scope, key, status in chunk:
            derived = (derive_key(scope, key, step, namespace=namespace) for step in steps)
            yield from ((each, status) for each in derived if each in listed)
        rest = records.filter(id__gt=chunk[-1][0])


def find_references(alias: str, listed: Collection[str], field: Field[Any, Any]) -> set[str]:
    """Return the listed references that a row has in this field."""
    values = {}
    for text in listed:
        with suppress(ValidationError):  # No row can have it.
            value = field.to_python(text)
            field.run_validators(value)
            values[text] = value
    rows = field.model._base_manager.using(alias).values_list(field.name, flat=True)  # noqa: SLF001 - documented
    wanted = list(values.values())
    found: set[Any] = set()
    for start in range(0, len(wanted), _CHUNK):
        found.update(rows.filter(**{f"{field.name}__in": wanted[start : start + _CHUNK]}))
    # Compared again, because MariaDB ignores case.
    return {text for text, value in values.items() if value in found}
