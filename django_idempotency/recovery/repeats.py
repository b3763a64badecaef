"""Find the same request under other keys: a client that makes a new key for its retry pays twice."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable
from typing import Any
from urllib.parse import unquote
from uuid import UUID

from ..core.fingerprint import SCHEME
from ..core.scope import WITHOUT_KEY, endpoint_of
from ..discovery.endpoints import find_webhook_endpoints
from .finding import Search

_MOST = 10  # A device may send the same request all day.


def find_repeats(record: Any, deadline: float) -> tuple[list[Any], bool]:
    """Return the records of the same request under other keys, and whether the time ran out."""
    if not _is_comparable(record, find_webhook_endpoints()):
        return [], False
    if time.monotonic() >= deadline:
        return [], True
    search = Search(record._state.db, scope=record.scope, like=record, deadline=deadline, most=_MOST + 1)  # noqa: SLF001 - documented
    others = [each for each in search.find() if each.pk != record.pk]
    return others, search.is_cut_short


def match_repeats(records: Iterable[Any]) -> dict[UUID, list[Any]]:
    """Return for the id of each record the others among these that have the same request."""
    webhooks = find_webhook_endpoints()
    by_request = defaultdict(list)
    for record in sorted(records, key=lambda each: each.claimed_at):
        if _is_comparable(record, webhooks):
            by_request[record._state.db, record.scope, bytes(record.fingerprint)].append(record)  # noqa: SLF001 - documented
    repeats = {}
    for equal in by_request.values():
        latest = equal[-_MOST - 1 :]
        for record in equal:
            repeats[record.pk] = [each for each in latest if each.pk != record.pk]
    return repeats


def may_have_run(record: Any) -> bool:
    """After a refusal, a client is right to make a new key, and nothing needs a refund."""
    return record.response_status is None or not 400 <= record.response_status < 500


def _is_comparable(record: Any, webhooks: set[str]) -> bool:
    """Only clients make keys. Events and converted records may differ although their fingerprints are equal."""
    endpoint = unquote(endpoint_of(record.scope))
    is_of_client = not endpoint.endswith(":RUN") and not record.scope.startswith(f"{WITHOUT_KEY} ")
    return is_of_client and endpoint not in webhooks and record.fingerprint_scheme >= SCHEME
