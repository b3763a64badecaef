"""Adapt the tables on PostgreSQL to what may change after the migrations were applied, such as the arrival of Citus."""

from __future__ import annotations

from typing import Any

from django.db import connections

from . import citus


def adapt_after_migrate(using: str, **_: Any) -> None:
    """A receiver of ``post_migrate``. Its errors fail the command, since keys would not be safe."""
    connection = connections[using]
    if connection.vendor != "postgresql":
        return
    if citus.is_installed(connection):
        citus.install_triggers(connection)
