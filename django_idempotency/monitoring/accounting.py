"""Look up the values in another system's export, such as a card processor's, for ``reconcile --against``.

A value is either a *derived key* or a *reference*. An operation sends a derived key with each call, and computes it
from the record's scope, its key and the name of the step. A reference is an id that the project keeps in a model field.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any

from django.core.exceptions import ValidationError
from django.db.models import Field

from ..conf import current
from ..models import IdempotencyKey
from ..operations.derivation import derive_key

_CHUNK = 900  # SQLite may take only 999 parameters.
_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-(?P<version>[0-9a-f])[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}", re.IGNORECASE)


def looks_derived(text: str) -> bool:
    """Every derived key is a UUID of version 8."""
    match = _UUID.fullmatch(text)
    return match is not None and match["version"] == "8"


def lower_uuid(text: str) -> str:
    """Return a UUID in lower case. Other texts stay as they are, because two ids may differ only in case."""
    if text.islower() or not _UUID.fullmatch(text):  # lower() would copy each key of a large export.
        return text
    return text.lower()


def find_records(alias: str, listed: Collection[str], steps: Sequence[str]) -> Iterator[tuple[str, int | None]]:
    """Yield each listed key that derives from a record, with the status of its response, or None if it is in flight.

    A sealed record no longer stores its steps, so its keys are derived again from the names in ``steps``. A record may
    be much older than its calls, so all records are read.

    The caller may remove keys from ``listed`` while it iterates. Those are not yielded again.
    """
    namespace = current().DERIVED_KEY_NAMESPACE or None
    records = IdempotencyKey.objects.using(alias).order_by("id").values_list("id", "scope", "key", "response_status")
    spellings = {lower_uuid(text): text for text in listed}
    rest = records
    while steps and (chunk := list(rest[:_CHUNK])):
        for _, scope, key, status in chunk:
            for step in steps:
                as_listed = spellings.get(derive_key(scope, key, step, namespace=namespace))
                if as_listed is not None and as_listed in listed:
                    yield as_listed, status
        rest = records.filter(id__gt=chunk[-1][0])


def find_references(alias: str, listed: Iterable[str], field: Field[Any, Any]) -> set[str]:
    """Return the listed references that a row has in this field."""
    found: set[str] = set()
    rest = iter(listed)
    while chunk := list(islice(rest, _CHUNK // 2)):  # A UUID is looked up as listed, and in lower case.
        found |= _find_chunk_of_references(alias, chunk, field)
    return found


def _find_chunk_of_references(alias: str, listed: list[str], field: Field[Any, Any]) -> set[str]:
    values = []
    for text in listed:
        for spelling in {text, lower_uuid(text)}:
            with suppress(ValidationError):  # No row can have it.
                value = field.to_python(spelling)
                field.run_validators(value)
                values.append((text, value))
    rows = field.model._base_manager.using(alias).values_list(field.name, flat=True)  # noqa: SLF001 - documented
    wanted = [value for _, value in values]
    found = set(rows.filter(**{f"{field.name}__in": wanted}))
    # Compared again, because MariaDB ignores case.
    return {text for text, value in values if value in found}
