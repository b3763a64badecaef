"""Renew leases on a connection beside those of the owners."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from . import mariadb
from .layouts import is_flat

# A row may be locked because its owner is sealing it, or because its expired lease is being taken over. SKIP LOCKED
# keeps that from delaying the renewal of all other leases.
_RENEW = """
WITH lease (id, owner_token, seconds) AS (SELECT * FROM unnest(%s::uuid[], %s::uuid[], %s::float8[])),
free AS (
    SELECT id, seconds FROM idempotency_key_in_flight AS k JOIN lease USING (id, owner_token)
    FOR NO KEY UPDATE OF k SKIP LOCKED
),
renewed AS (
    UPDATE idempotency_key_in_flight AS k SET lease_expires_at = clock_timestamp() + make_interval(secs => free.seconds)
    FROM free WHERE k.id = free.id
)
SELECT id FROM idempotency_key_in_flight JOIN lease USING (id, owner_token)
"""

_OWNED_FLAT = "SELECT id FROM idempotency_key WHERE id = %s AND owner_token = %s AND state = 'in_flight'"
_RENEW_FLAT = f"""
UPDATE idempotency_key SET lease_expires_at = statement_timestamp() + make_interval(secs => %s)
WHERE id IN ({_OWNED_FLAT} FOR NO KEY UPDATE SKIP LOCKED)
"""  # noqa: S608 - nothing of a caller's


def sessions_in_transaction(connection: Any) -> set[int]:
    """Return the sessions that have a transaction open.

    MariaDB would tell too, but it does not end a transaction that hangs.
    """
    if connection.vendor == "mysql":
        return set()
    with connection.cursor() as cursor:
        # Every role can read this view, which is not so with the times in pg_stat_activity.
        cursor.execute("SELECT pid FROM pg_locks WHERE locktype = 'virtualxid' AND mode = 'ExclusiveLock'")
        return {row[0] for row in cursor.fetchall()}


def renewable(connection: Any) -> bool:
    """Return ``True`` if an owner on such a connection can seal a record whose lease was renewed, ``False`` otherwise.

    Under a stricter isolation level than READ COMMITTED it cannot, because the renewed row is newer than its snapshot.
    """
    if connection.vendor == "mysql":
        return mariadb.renewable(connection)
    # Open no transaction to ask. If the process were frozen in one, it would keep a connection of a pooler.
    with connection.cursor() as cursor:
        if (configured := connection.connection.isolation_level) is not None:
            return bool(configured.name == "READ_COMMITTED")
        cursor.execute("SHOW default_transaction_isolation")
        return bool(cursor.fetchone()[0] == "read committed")


def renew(connection: Any, leases: list[tuple[UUID, UUID, float]]) -> set[UUID]:
    """Extend leases, given as (id, owner token, seconds), and wait for no row.

    :returns: the ids that still have this owner token, also of rows that were locked.
    """
    if connection.vendor == "mysql":
        return mariadb.renew(connection, leases)
    if is_flat(connection.alias):
        return {lease[0] for lease in leases if _renew_flat(connection, *lease)}
    ids, tokens, seconds = zip(*leases, strict=True)
    with connection.cursor() as cursor:
        # psycopg refuses a list that has both an int and a float.
        cursor.execute(_RENEW, (list(ids), list(tokens), [float(each) for each in seconds]))
        return {row[0] for row in cursor.fetchall()}


def _renew_flat(connection: Any, id: UUID, owner_token: UUID, seconds: float) -> bool:
    with connection.cursor() as cursor:
        cursor.execute(_RENEW_FLAT, (float(seconds), id, owner_token))
        if not cursor.rowcount:
            cursor.execute(_OWNED_FLAT, (id, owner_token))
        return bool(cursor.rowcount)
