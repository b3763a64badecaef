"""Warn of a phase that writes to another database than that of its key."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router

from ..core.contexts import contextmanager
from ..core.scope import endpoint_of
from ..internals.django import db
from ..notices import warn_once
from .claim import find_current_claim

# Not WITH or CALL, which may only read.
_WRITE = re.compile(r"\s*(/\*.*?\*/\s*)?(INSERT|UPDATE|DELETE|MERGE|REPLACE)\b", re.IGNORECASE | re.DOTALL)
_OWN_TABLE = re.compile(r"\s*(INSERT INTO|UPDATE|DELETE FROM) [`\"]?idempotency_")

_WARNING = (
    "%s: a phase wrote to a database other than its key's. That write commits separately, so a retry can repeat it. "
    "A sweeper has no request, so a router that depends on one can choose the wrong database. Keep the key with the "
    "rows by IDEMPOTENCY['DATABASES'] and IDEMPOTENCY['USING'], and put a KeyRouter for their app first in "
    "DATABASE_ROUTERS. It is in django_idempotency.routers."
)


class OtherDatabases(db.TransparentWrapper):
    """An execute wrapper on each connection except that of the key."""

    _has_written = False

    def __init__(self, alias: str) -> None:
        self._alias = alias

    def __call__(self, execute: Callable[..., Any], sql: object, *others: Any) -> Any:
        result = execute(sql, *others)
        if _WRITE.match(str(sql)) and not _OWN_TABLE.match(str(sql)):
            claim = find_current_claim()  # A function under @once may have its own key there.
            self._has_written |= claim is None or claim.store.alias == self._alias
        return result

    @contextmanager
    def watch(self) -> Iterator[None]:
        with ExitStack() as stack:
            for alias in self._find_aliases():
                with suppress(ImproperlyConfigured):  # This process may lack the driver of a database it never uses.
                    wrappers = db.wrappers_of(connections[alias])
                    wrappers.insert(0, self)  # An execute_wrapper() block removes the last one when it exits.
                    stack.callback(wrappers.remove, self)
            yield

    def _find_aliases(self) -> list[str]:
        if any(getattr(each, "follows_key", False) for each in router.routers):
            return []  # With a KeyRouter, the project has chosen which models stay elsewhere.
        return [alias for alias in connections if alias != self._alias]

    def warn_if_written(self, scope: str) -> None:
        """Call this after the COMMIT, because a log handler could break the transaction."""
        if self._has_written:
            endpoint = endpoint_of(scope)
            warn_once(endpoint, _WARNING, endpoint)
