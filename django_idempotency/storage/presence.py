"""Ask whether some ids have a record, with the same plain statement on every database.

For days after a project has renamed a view, each request looks for a record under the old name too. With the ORM, that
would nearly double the cost of its key. Sending the query with the claim would gain little, because most of the
remaining time is the server's work on each partition.
"""

from collections.abc import Sequence
from uuid import UUID

from django.db import connections, models

from ..transactions.own_sql import fetch_rows

_ID: models.UUIDField[UUID, UUID] = models.UUIDField()


def has_any_record(alias: str, ids: Sequence[UUID]) -> bool:
    """An expired record counts too."""
    connection = connections[alias]
    statement = f"SELECT 1 FROM idempotency_key WHERE id IN ({', '.join(['%s'] * len(ids))})"  # noqa: S608
    return bool(fetch_rows(connection, statement, [_ID.get_db_prep_value(each, connection) for each in ids]))
