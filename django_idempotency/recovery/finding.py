"""Find the record of a key that a customer reports, without the scope that its id is made of.

Claims in flight are few, so one query finds them. No index holds the keys of sealed records. If the customer is known,
the ids that the key can have are tried for each endpoint. Otherwise the records are searched chunk by chunk.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import product
from typing import Any
from uuid import UUID

from django.db.models import QuerySet
from django.db.models.functions import Length

from ..core.errors import MalformedKey
from ..core.keys import check_key, parse_key, record_id
from ..core.scope import escape_principal
from ..core.states import State
from ..models import IdempotencyKey
from ..storage.ages import with_ages


def parse_typed_key(text: str) -> str:
    """Return the key that a person has typed: as in the header, or as it is stored, with spaces and without quotes.

    :raises MalformedKey: it is neither.
    """
    try:
        return parse_key(text)
    except MalformedKey:
        return check_key(text)


def as_id(key: str) -> UUID | None:
    """Return the id that ``key`` could be. Most keys look like ids, and each id could be a key."""
    try:
        return UUID(key)
    except ValueError:
        return None


def find_at_once(alias: str, key: str, *, scope: str | None = None) -> list[Any]:
    """Return the record with this id, or with this scope and key. Without either, return the claims in flight that have
    this key.

    :param key: a key or an id, as :func:`parse_typed_key` returns it.
    """
    keys = _with_details(IdempotencyKey.objects.using(alias))
    if scope is not None:
        return list(keys.filter(pk__in={record_id(scope, key), as_id(key)}, scope=scope))
    by_id = keys.filter(pk=as_id(key)) if as_id(key) else keys.none()
    return list(by_id) or list(keys.filter(state=State.IN_FLIGHT.value, key=key).order_by("claimed_at", "pk"))


def possible_ids(principals: Iterable[str], endpoints: Iterable[str], key: str) -> list[UUID]:
    """Return the ids that a key has if one of these callers has sent it to one of these endpoints."""
    scopes = product(map(escape_principal, principals), endpoints)
    return [record_id(f"{caller} {endpoint}", key) for caller, endpoint in scopes]


def find_by_ids(alias: str, ids: Iterable[UUID]) -> list[Any]:
    return list(_with_details(IdempotencyKey.objects.using(alias).filter(pk__in=ids)))


def find_sealed(chunk: QuerySet[IdempotencyKey], key: str) -> list[Any]:
    """Return the sealed records of a chunk that have this key, expired or not."""
    return list(_with_details(chunk.filter(key=key)).order_by("sealed_at", "pk"))


def _with_details(keys: QuerySet[IdempotencyKey]) -> Any:
    return with_ages(keys).annotate(response_size=Length("response_body"))
