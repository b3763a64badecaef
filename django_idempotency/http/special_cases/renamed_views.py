"""Find the record of a retry whose view has been renamed or moved since its first attempt.

It searches under names that have recent counts or an unfinished record, but no view in this code. Usually none exist.
A record under such a name is this request's if caller, key and fingerprint, which has method and path, are the same.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from dataclasses import replace
from functools import reduce
from threading import Event, Thread
from time import monotonic
from typing import Any
from urllib.parse import unquote

from django.db import connections
from django.db.models import QuerySet, Value, functions
from django.utils import timezone

from ...claims.claiming import database_for
from ...claims.comparing import has_fingerprint
from ...claims.keyed_request import KeyedRequest
from ...conf import current
from ...core.errors import StoreUnavailable
from ...core.keys import record_id
from ...core.policy import ResolvedPolicy
from ...core.processes import per_process
from ...core.scope import endpoint_of, is_of_function
from ...internals.django.querysets import read_uncached
from ...internals.django.testing import within_test_environment
from ...models import IdempotencyKey, OutcomeCount
from ...notices import log_once
from ...storage.encryption import CannotDecrypt
from ...transactions.connecting import background_connection, background_round
from ...transactions.own_sql import time_limit
from ..layers import dotted_path, own_attribute

SECONDS_BETWEEN_LOOKS = 60.0  # During a deployment, the old workers go on counting.
FIRST_WAIT = 5.0  # The first requests of a process wait for the names, but not for a database that hangs.


class _Names:
    """The names of endpoints on one database. A thread reads them, so that no failure of that can harm a request."""

    def __init__(self, alias: str) -> None:
        self._alias, self._has_looked = alias, Event()
        self._next_look, self._wait_until = 0.0, monotonic() + FIRST_WAIT
        self._missing: set[str] = set()
        self._served: set[str] = set()  # No URLconf shows a name that get_idempotency_policy() chooses.

    def list_vanished(self, served: str) -> set[str]:
        self._served.add(served)
        if monotonic() >= self._next_look:
            self._next_look = monotonic() + SECONDS_BETWEEN_LOOKS
            with suppress(RuntimeError):  # The process may have no thread left.
                Thread(target=self._look, name="idempotency-names", daemon=True).start()
        self._has_looked.wait(max(0.0, self._wait_until - monotonic()))
        return self._missing - self._served

    def _look(self) -> None:
        with background_round():
            # A killed worker loses its last counts, and an unfinished record can outlive all of them.
            endpoint = functions.Substr("scope", functions.StrIndex("scope", Value(" ")) + 1)
            unfinished = IdempotencyKey.objects.using(self._alias).filter(state="in_flight").values_list(endpoint)
            since = timezone.now() - current().MAX_RETENTION
            counts = OutcomeCount.objects.using(current().DATABASES[0]).filter(outcome="new", minute__gt=since)
            names: set[str] = set()
            for query in (unfinished, counts.values_list("endpoint")) if current().COUNTS else (unfinished,):
                try:
                    names |= _read_names(query)
                except Exception:  # noqa: BLE001 - the other query may still work
                    log_once("%s cannot be read, so a renamed view may go unnoticed.", query.model.__name__)
                    names |= self._missing
            self._missing = _without_routed(set(filter(_lacks_view, names - self._served)))
        self._has_looked.set()


def _read_names(query: QuerySet[Any, Any]) -> set[str]:
    """Use no connection of the project's pool, because the requests that wait for the names may hold them all."""
    with background_connection(query.db) as connection:
        connections[query.db] = connection  # for this thread alone
        with time_limit(query.db):
            return {name for (name,) in read_uncached(query.distinct())}


_names_by_alias = per_process(dict[str, _Names])


def under_former_name(keyed: KeyedRequest, policy: ResolvedPolicy) -> KeyedRequest:
    """Return the request in the scope that has its record. While each name has its view, this sends no query."""
    if within_test_environment():  # Tests create and drop tables, and another connection would block that.
        return keyed
    alias, known, endpoint = database_for(policy, keyed.scope), _names_by_alias(), endpoint_of(keyed.scope)
    names = known.get(alias) or known.setdefault(alias, _Names(alias))
    principal, method = keyed.scope.removesuffix(endpoint), endpoint[endpoint.rindex(":") :]
    former = [principal + each for each in names.list_vanished(endpoint) if each.endswith(method)]
    if not former:
        return keyed
    from ...storage.dialects import Now

    ids = [record_id(scope, keyed.key) for scope in (keyed.scope, *former)]
    records = IdempotencyKey.objects.using(alias).filter(pk__in=ids).exclude(expires_at__lte=Now())
    found = read_uncached(records.values_list("scope", "fingerprint_scheme", "fingerprint"))
    if any(scope == keyed.scope for scope, *_ in found):
        return keyed
    for scope, scheme, recorded in found:
        with suppress(CannotDecrypt, StoreUnavailable):  # Nothing shows then that the record is of this view.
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
    """Leave out the names that only look like a lost path, such as those of the admin, or of the option endpoint."""
    if not endpoints:
        return endpoints
    from ...urls.discovery.protections import protections_of
    from ...urls.discovery.views import views_in_use

    routed = {f"{name}:{method}" for each in protections_of(views_in_use()) for name, method in each.endpoints}
    return {each for each in endpoints if unquote(each) not in routed}
