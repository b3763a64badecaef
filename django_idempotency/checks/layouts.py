"""Refuse layouts on PostgreSQL in which a record and its effect could commit separately."""

from __future__ import annotations

from collections.abc import Iterator

from django.core.checks import CheckMessage
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.wording import advise_to_migrate
from ..storage import citus
from .health import is_migrating
from .ids import found


def separate_commits(connection: BaseDatabaseWrapper) -> Iterator[CheckMessage]:
    if is_migrating() or not citus.is_installed(connection):
        return
    tables = list(citus.find_unguarded(connection))
    hint = f"{advise_to_migrate(connection.alias)} That adds triggers for two-phase commit."
    if tables:
        yield found(
            "E080",
            f"On {connection.alias!r}, Citus commits {', '.join(tables)} apart from the tables on its workers. A crash "
            "can double or lose an effect.",
            hint,
        )
