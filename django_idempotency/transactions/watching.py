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
    r"""
    \s* (/\*.*?\*/ \s*)?
    ( (?P<insert>INSERT) \s+ (OR \s+)? (IGNORE \s+)? INTO | UPDATE | (?P<delete>DELETE) \s+ FROM )
    \s+ [`"]? (?P<table>\w+)
    """,
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
"""It knows only the usual statements, so use it only to warn."""


def is_write(sql: object) -> bool:
    return bool(_WRITE.match(str(sql)))


def find_written_table(sql: object) -> str | None:
    written = _WRITTEN_TABLE.match(str(sql))
    return written["table"] if written else None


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
