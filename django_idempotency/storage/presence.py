"""Ask whether some ids have a record, with the same plain statement on every database.

Each request with a key asks for days after a view was renamed, and the ORM would nearly double what its key costs.
Most of what remains is the server's work on each partition, which sending this with the claim would not save.
"""

from collections.abc import Sequence
from uuid import UUID

from django.db import connections, models

_ID: models.UUIDField[UUID, UUID] = models.UUIDField()


def has_any_record(alias: str, ids: Sequence[UUID]) -> bool:
    """An expired record counts too."""
    connection = connections[alias]
    statement = f"SELECT 1 FROM idempotency_key WHERE id IN ({', '.join(['%s'] * len(ids))})"  # noqa: S608
    with connection.cursor() as cursor:
        cursor.execute(statement, [_ID.get_db_prep_value(each, connection) for each in ids])
        return cursor.fetchone() is not None
