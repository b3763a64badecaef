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

# For each database: the query that reads its limits, the statement that sets them, and five seconds in their unit.
_LIMITS = {
    "postgresql": (
        "SELECT setting::int FROM pg_settings WHERE name = 'lock_timeout'",
        "SELECT set_config('lock_timeout', %s::text, {is_local})",
        5000,
    ),
    "mysql": (
        "SELECT @@lock_wait_timeout, @@innodb_lock_wait_timeout",
        "SET lock_wait_timeout = %s, innodb_lock_wait_timeout = %s",
        5,
    ),
}


class ImpatientMigration(EnclosedMigration):
    """A migration that waits at most five seconds for each lock. It must be safe to repeat after that."""

    @contextmanager
    def enclose(self, connection: BaseDatabaseWrapper) -> Iterator[None]:
        try:
            with _limit_waiting(connection) if connection.vendor in _LIMITS else nullcontext():
                yield
        except DatabaseFailure as error:
            if sqlstate(error) != sqlstates.LOCK_NOT_AVAILABLE:
                raise
            raise CommandError(
                f"{self} has stopped waiting for a lock on {connection.alias!r}, because requests wait behind it. "
                "A dump or a long transaction may hold that lock. Repeat migrate when it has ended."
            ) from error


@contextmanager
def _limit_waiting(connection: BaseDatabaseWrapper) -> Iterator[None]:
    """Shorten the limits of the session for this block. A limit of 0 means that there is none."""
    read, change, longest = _LIMITS[connection.vendor]
    # Behind a pooler, a setting that outlasts its transaction would reach other clients.
    change = change.format(is_local=connection.in_atomic_block)
    with connection.cursor() as cursor:
        cursor.execute(read)
        before = cursor.fetchone()
        cursor.execute(change, [min(each or longest, longest) for each in before])
        try:
            yield
        finally:
            if not db.cannot_commit(connection):  # Otherwise, the rollback restores the setting.
                cursor.execute(change, before)
