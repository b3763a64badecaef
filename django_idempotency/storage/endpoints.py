"""Read which endpoints may have records, and what a key has under them. The same statements serve on every database."""

from __future__ import annotations

from datetime import timedelta

from django.db.models import Value
from django.db.models.functions import StrIndex, Substr
from django.utils import timezone

from ..conf import current
from ..core.keys import record_id
from ..core.request_outcomes import RequestOutcome
from ..core.states import State
from ..internals.django.querysets import read_uncached
from ..models import IdempotencyKey, OutcomeCount
from ..notices import log_once
from ..transactions.errors import error_class
from ..transactions.state import time_limit


def list_endpoints(alias: str) -> tuple[set[str], bool]:
    """Return the endpoints with unfinished records or recent counts, and whether both could be read."""
    # A killed worker loses its last counts, and an unfinished record can outlive all of them.
    unfinished = IdempotencyKey.objects.using(alias).filter(state=State.IN_FLIGHT.value)
    queries = [unfinished.values_list(Substr("scope", StrIndex("scope", Value(" ")) + 1), flat=True)]
    if current().COUNTS:
        since = timezone.now() - current().MAX_RETENTION - timedelta(hours=1)  # Old counts are summed up by the hour.
        counts = OutcomeCount.objects.using(current().DATABASES[0]).filter(outcome=RequestOutcome.NEW.value)
        queries.append(counts.filter(minute__gt=since).values_list("endpoint", flat=True))
    endpoints: set[str] = set()
    is_complete = True
    for query in queries:
        try:
            with time_limit(query.db):
                endpoints.update(read_uncached(query.distinct()))
        except Exception as error:  # noqa: BLE001 - the other query may still work
            is_complete = False
            table = query.model.__name__
            log_once("%s cannot be read, so a renamed view may go unnoticed: %s.", table, error_class(error))
    return endpoints, is_complete


def find_fingerprints(alias: str, scopes: list[str], key: str) -> dict[str, tuple[int, bytes]]:
    """Return the scheme and the fingerprint for each of the scopes in which the key has a record."""
    from .dialects import Now  # A request that succeeds needs no query by the ORM.

    records = IdempotencyKey.objects.using(alias).filter(pk__in=[record_id(scope, key) for scope in scopes])
    rows = records.exclude(expires_at__lte=Now()).values_list("scope", "fingerprint_scheme", "fingerprint")
    return {scope: (scheme, bytes(fingerprint)) for scope, scheme, fingerprint in read_uncached(rows)}
