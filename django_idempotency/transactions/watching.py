"""Watch statements, and tell one that may write from one that only reads."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress

from django.apps import apps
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


def select_project_tables(tables: set[str]) -> list[str]:
    """Return those that belong to a model, which leaves out the database cache, but not to sessions or this package."""
    if not tables:
        return []
    selected = set()
    for model in apps.get_models(include_auto_created=True):
        meta = model._meta  # noqa: SLF001 - documented
        # Not by the base class of sessions, from which the models of some engines do not inherit.
        is_bookkeeping = meta.app_label == "django_idempotency" or meta.pk.name == "session_key"
        if meta.db_table in tables and not is_bookkeeping:
            selected.add(meta.db_table)
    return sorted(selected)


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
