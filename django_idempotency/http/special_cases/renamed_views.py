"""Find the record of a retry whose view has been renamed or moved since its first attempt.

A name has *vanished* if it has recent counts or an unfinished record, and this code has no such view. Usually none has.
A record under such a name is this request's if caller, key and fingerprint, which has method and path, are the same.

A thread reads the names on connections of its own, so its failure cannot harm the transaction of a request.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from dataclasses import replace
from functools import reduce
from threading import Event, Thread
from time import monotonic
from urllib.parse import unquote

from ...claims.claiming import database_for
from ...claims.comparing import has_fingerprint
from ...claims.keyed_request import KeyedRequest
from ...core.errors import StoreUnavailable
from ...core.policy import ResolvedPolicy
from ...core.processes import per_process
from ...core.scope import endpoint_of, is_of_function
from ...internals.django.testing import within_test_environment
from ...storage.encryption import CannotDecrypt
from ...storage.endpoints import find_fingerprints, list_endpoints
from ...transactions.connecting import background_round
from ..layers import dotted_path, own_attribute

SECONDS_BETWEEN_LOOKS = 60.0
"""During a deployment, the old workers go on counting."""

FIRST_WAIT = 5.0
"""Seconds that the first requests of a process wait for the names. Not for ever: a pool may have no connection left."""


class _Names:
    """What one process knows of the names of endpoints on one database."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self._missing: set[str] = set()
        self._served: set[str] = set()  # No URLconf shows a name that get_idempotency_policy() chooses.
        self._has_looked = Event()
        self._next_look = 0.0
        self._wait_until = monotonic() + FIRST_WAIT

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
            endpoints, is_complete = list_endpoints(self._alias)
            missing = _without_routed({each for each in endpoints - self._served if _lacks_view(each)})
            self._missing = missing if is_complete else missing | self._missing
        self._has_looked.set()


_names_by_alias = per_process(dict[str, _Names])


def under_former_name(keyed: KeyedRequest, policy: ResolvedPolicy) -> KeyedRequest:
    """Return the request in the scope that has its record. While no name has vanished, this sends no query."""
    if within_test_environment():  # Tests create and drop tables, and another connection would block that.
        return keyed
    alias, known, endpoint = database_for(policy, keyed.scope), _names_by_alias(), endpoint_of(keyed.scope)
    names = known.get(alias) or known.setdefault(alias, _Names(alias))
    principal, method = keyed.scope.removesuffix(endpoint), endpoint[endpoint.rindex(":") :]
    former = [principal + each for each in names.list_vanished(endpoint) if each.endswith(method)]
    found = find_fingerprints(alias, [keyed.scope, *former], keyed.key) if former else {}
    if keyed.scope in found:
        return keyed
    for scope, (scheme, recorded) in found.items():
        with suppress(CannotDecrypt, StoreUnavailable):  # Nothing shows then that the record is of this view.
            if has_fingerprint(keyed, scheme, recorded, policy.fingerprint) and database_for(policy, scope) == alias:
                return replace(keyed, scope=scope)
    return keyed


def _lacks_view(endpoint: str) -> bool:
    """Return whether the name is a dotted path that leads to no view. Nothing is imported, since that runs code."""
    path = unquote(endpoint.partition(":")[0])
    if is_of_function(endpoint) or "." not in path or "<" in path:  # <lambda> or <locals>
        return False
    parts = path.split(".")
    for length in range(1, len(parts)):
        with suppress(AttributeError, KeyError):
            view = reduce(getattr, parts[length:], sys.modules[".".join(parts[:length])])
            if dotted_path(own_attribute(view, "cls") or view) == path:  # The old name may be an alias of the new one.
                return False
    return True


def _without_routed(endpoints: set[str]) -> set[str]:
    """Leave out the names that only look like a lost path, such as those of the admin, or of the option endpoint."""
    if not endpoints:
        return endpoints
    from ...urls.discovery.protections import protections_of
    from ...urls.discovery.views import views_in_use

    routed = {f"{name}:{method}" for each in protections_of(views_in_use()) for name, method in each.endpoints}
    return {each for each in endpoints if unquote(each) not in routed}
