"""The base class of this app's migrations from 0011 on.

While a migration waits for the lock of a table, as behind a dump, each request that needs the table waits behind it.
"""

from collections.abc import Iterator
from contextlib import nullcontext

from django.core.management.base import CommandError
from django.db import Error as DatabaseFailure
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.contexts import contextmanager
from ..internals.django import db
from ..internals.django.migrations import EnclosedMigration
from ..transactions import sqlstates
from ..transactions.errors import sqlstate

_SECONDS = 5


class ImpatientMigration(EnclosedMigration):
    """A migration that waits at most five seconds for each lock. It must be safe to repeat after that."""

    @contextmanager
    def enclose(self, connection: BaseDatabaseWrapper) -> Iterator[None]:
        limit = {"postgresql": _limit_postgresql, "mysql": _limit_mysql}.get(connection.vendor, nullcontext)
        try:
            with limit(connection):
                yield
        except DatabaseFailure as error:
            if sqlstate(error) != sqlstates.LOCK_NOT_AVAILABLE:
                raise
            raise CommandError(
                f"{self} has stopped waiting for a lock on {connection.alias!r}, because requests wait behind it. "
                "A dump or a long transaction may hold that lock. Repeat migrate when it has ended."
            ) from error


@contextmanager
def _limit_postgresql(connection: BaseDatabaseWrapper) -> Iterator[None]:
    is_local = connection.in_atomic_block  # Behind a pooler, a setting of the session would reach other clients.
    change = "SELECT set_config('lock_timeout', %s::text, %s)"
    with connection.cursor() as cursor:
        cursor.execute("SELECT setting::int FROM pg_settings WHERE name = 'lock_timeout'")
        (before,) = cursor.fetchone()
        cursor.execute(change, [min(before or 1000 * _SECONDS, 1000 * _SECONDS), is_local])
        try:
            yield
        finally:
            if not db.cannot_commit(connection):  # Otherwise, the rollback restores the setting.
                cursor.execute(change, [before, is_local])


@contextmanager
def _limit_mysql(connection: BaseDatabaseWrapper) -> Iterator[None]:
    change = "SET lock_wait_timeout = %s, innodb_lock_wait_timeout = %s"
    with connection.cursor() as cursor:
        cursor.execute("SELECT @@lock_wait_timeout, @@innodb_lock_wait_timeout")
        before = cursor.fetchone()
        cursor.execute(change, [min(each, _SECONDS) for each in before])
        try:
            yield
        finally:
            cursor.execute(change, before)
