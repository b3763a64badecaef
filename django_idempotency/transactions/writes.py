"""Watch statements, and tell one that may write from one that only reads."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ..core.contexts import contextmanager
from ..internals.django import db

_WRITE = re.compile(r"\s*(/\*.*?\*/\s*)?(INSERT|UPDATE|DELETE|MERGE|REPLACE|WITH|CALL)\b", re.IGNORECASE | re.DOTALL)
_WRITTEN_TABLE = re.compile(
    r"\s*(?:/\*.*?\*/\s*)?(?:INSERT (?:OR IGNORE |IGNORE )?INTO|UPDATE|DELETE FROM) [`\"]?(\w+)", re.DOTALL
)


def is_write(sql: object) -> bool:
    return bool(_WRITE.match(str(sql)))


def find_written_table(sql: object) -> str | None:
    """This knows only the usual statements of the ORM, so use it only to warn."""
    written = _WRITTEN_TABLE.match(str(sql))
    return written[1] if written else None


@contextmanager
def watch_connections(wrapper: db.TransparentWrapper, aliases: Iterable[str]) -> Iterator[None]:
    """Put an execute wrapper on this thread's connections to these databases."""
    with ExitStack() as stack:
        for alias in aliases:
            with suppress(ImproperlyConfigured):  # This process may lack the driver of a database it never uses.
                wrappers = db.wrappers_of(connections[alias])
                wrappers.insert(0, wrapper)  # An execute_wrapper() block removes the last one when it exits.
                stack.callback(wrappers.remove, wrapper)
        yield
