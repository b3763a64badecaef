"""Find the record of a retry whose view has been renamed or moved since its first attempt.

A *former name* is an endpoint that has recent rows in ``OutcomeCount`` or an unfinished record, but no view in this
code. Usually there is none. An endpoint that only projects with another ``ROOT_URLCONF`` have counted is left out.
A record under a former name is this request's if caller, key and fingerprint, which has method and path, are the same.
"""

import sys
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import reduce
from time import monotonic
from typing import Any
from urllib.parse import unquote

from django.conf import settings
from django.db import connections
from django.db.models import Q, QuerySet, Value, functions
from django.utils import timezone

from ..claims.claim_or_replay import database_for
from ..claims.comparing import has_fingerprint
from ..claims.keyed_request import KeyedRequest
from ..conf import current
from ..core.errors import StoreUnavailable
from ..core.keys_and_ids import record_id
from ..core.policy import ResolvedPolicy
from ..core.processes import per_process
from ..core.request_outcomes import LABEL_PREFIX, label_project
from ..core.scope import endpoint_of, is_of_function
from ..core.threads import start_thread
from ..internals.django.querysets import read_uncached
from ..internals.django.testing import within_test_environment
from ..models import IdempotencyKey, OutcomeCount
from ..notices import log_once
from ..storage.encryption import CannotDecrypt
from ..transactions.background import background_connection, background_round
from ..transactions.before_claim import as_plain_read
from ..transactions.connecting import replaced_connection
from ..transactions.own_sql import time_limit
from .layers import dotted_path, own_attribute
lazy from ..storage.dialects import Now
lazy from ..storage.presence import has_any_record
lazy from ..urls.discovery.protections import list_routed_endpoints

SECONDS_BETWEEN_LOOKS = 60.0  # The names are read again, because old workers still use theirs during a deployment.


class _Names:
    """The names of endpoints on one database. The first request reads them, and later a thread does."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self._next_look = 0.0
        self._missing: set[str] | None = None
        self.served: set[str] = set()  # This includes names from get_idempotency_policy(), which no URLconf shows.

    def list_vanished(self) -> set[str]:
        if self._missing is None:
            self._look_in_request()
        elif monotonic() >= self._next_look and not _is_in_memory(self._alias):
            self._next_look = monotonic() + SECONDS_BETWEEN_LOOKS
            with suppress(RuntimeError):  # The process may have no thread left.
                start_thread("names", self._look_in_background)
        return (self._missing or set()) - self.served

    def _look_in_request(self) -> None:
        """Read the names without a thread, which behind a pooler could wait for the connection of this request."""
        try:
            self._look()
        except Exception:  # noqa: BLE001 - The search for views touches the project's modules.
            log_once("The views cannot be listed, so a renamed view may go unnoticed.")
            self._missing = set()

    def _look_in_background(self) -> None:
        with background_round():
            self._look()

    def _look(self) -> None:
        # Counts are not enough: a killed worker loses its latest ones, and an unfinished record can outlive them all.
        endpoint = functions.Substr("scope", functions.StrIndex("scope", Value(" ")) + 1)
        unfinished = IdempotencyKey.objects.using(self._alias).filter(state="in_flight")
        counts = OutcomeCount.objects.using(current().DATABASES[0]).filter(
            Q(outcome="new") | Q(outcome__startswith=LABEL_PREFIX), minute__gt=timezone.now() - current().MAX_RETENTION
        )
        found = [_read(unfinished.values_list(endpoint, Value("new")))]
        if current().COUNTS:
            found.append(_read(counts.values_list("endpoint", "outcome")))
        rows = [row for each in found for row in each or ()]
        names = {name for name, _ in rows} - _find_foreign(rows)
        if None in found:
            names |= self._missing or set()
        else:
            self._next_look = monotonic() + SECONDS_BETWEEN_LOOKS
        self._missing = _without_routed(set(filter(_lacks_view, names - self.served)))


def _read(query: QuerySet[Any, Any]) -> list[tuple[str, str]] | None:
    """Return None after a failure, which leaves the transaction of the request intact."""
    is_connected = connections[query.db].connection is not None
    # A connection of the project's pool may be long in coming, since requests can hold them all.
    connected = nullcontext() if is_connected else replaced_connection(query.db, background_connection)
    try:
        with connected, as_plain_read(connections[query.db]), time_limit(query.db):
            return read_uncached(query.distinct())
    except Exception:  # noqa: BLE001 - the request and the other query may still work
        log_once("%s cannot be read, so a renamed view may go unnoticed.", query.model.__name__)
        return None


def _find_foreign(rows: list[tuple[str, str]]) -> set[str]:
    """Return the endpoints that only other projects have labelled as theirs. Data of formats up to 9 has no labels."""
    own_label = label_project(getattr(settings, "ROOT_URLCONF", None))
    labelled = {name for name, outcome in rows if outcome.startswith(LABEL_PREFIX)}
    return labelled - {name for name, outcome in rows if outcome == own_label}


def _is_in_memory(alias: str) -> bool:
    """An in-memory database needs no second look: it has no other worker, and a thread would find no tables in it."""
    connection: Any = connections[alias]
    return connection.vendor == "sqlite" and bool(connection.is_in_memory_db())


_names_by_alias = per_process(dict[str, _Names])


def under_former_name(keyed: KeyedRequest, policy: ResolvedPolicy) -> KeyedRequest:
    """Return the request with the scope that has its record. If there are no former names, this sends no query."""
    if within_test_environment():  # Tests create and drop tables, and another connection would block that.
        return keyed
    alias, known, endpoint = database_for(policy, keyed.scope), _names_by_alias(), endpoint_of(keyed.scope)
    names = known.get(alias) or known.setdefault(alias, _Names(alias))
    names.served.add(endpoint)
    if policy.endpoint is not None:  # A view may choose among several names. The others would look like former ones.
        return keyed
    principal, method = keyed.scope.removesuffix(endpoint), endpoint[endpoint.rindex(":") :]
    former = [record_id(principal + each, keyed.key) for each in names.list_vanished() if each.endswith(method)]
    if not former or not has_any_record(alias, former):
        return keyed
    ids = [record_id(keyed.scope, keyed.key), *former]
    records = IdempotencyKey.objects.using(alias).filter(pk__in=ids).exclude(expires_at__lte=Now())
    found = read_uncached(records.values_list("scope", "fingerprint_scheme", "fingerprint"))
    if any(scope == keyed.scope for scope, *_ in found):
        return keyed
    for scope, scheme, recorded in found:
        with suppress(CannotDecrypt, StoreUnavailable):  # A record that cannot be compared may be another view's.
            if has_fingerprint(keyed, scheme, bytes(recorded), policy.fingerprint):
                return replace(keyed, scope=scope)
    return keyed


def _lacks_view(endpoint: str) -> bool:
    """Return whether the name is a dotted path that leads to no view. Nothing is imported, since that runs code."""
    path = unquote(endpoint.partition(":")[0])
    parts = path.split(".")
    for length in range(1, len(parts)):
        with suppress(AttributeError, KeyError):
            view = reduce(getattr, parts[length:], sys.modules[".".join(parts[:length])])
            if dotted_path(own_attribute(view, "cls") or view) == path:  # The old name may be an alias of the new one.
                return False
    return "." in path and "<" not in path and not is_of_function(endpoint)  # "<" as in <lambda> or <locals>


def _without_routed(endpoints: set[str]) -> set[str]:
    """Leave out endpoints that the URLconf serves under a name that is no view's path, such as the admin's."""
    routed = list_routed_endpoints() if endpoints else ()
    return {each for each in endpoints if unquote(each) not in routed}
