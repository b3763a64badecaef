"""Galera: the nodes of MariaDB share no locks, and each applies the commits of the others a little later.

So rivals on two nodes both claim a key. The first to commit wins, and the other gets the error of a deadlock, at any
statement. A write that follows a stale read fails in the same way. Only a read that decides alone has to catch up.
"""

from __future__ import annotations

from typing import Any

from django.db import Error as DatabaseFailure, connections
from django.db.models import DateTimeField, Func

from ..core.states import ClaimRow
from ..models import IdempotencyKey
from .dialects import DIALECTS
from .errors import find_first_failure, sqlstate
from .transactions import send_past_wrappers

_nodes: dict[str, bool] = {}
"""Whether an alias leads to a cluster. Each process asks once."""


def catch_up(connection: Any) -> None:
    """Wait until this node has all that the cluster has committed. Galera does so only outside a transaction."""
    connection.ensure_connection()
    if _is_node(connection):
        send_past_wrappers(connection, "SET STATEMENT wsrep_sync_wait = 1 FOR SELECT 1")


def _is_node(connection: Any) -> bool:
    if connection.alias not in _nodes:
        with connection.wrap_database_errors, connection.connection.cursor() as cursor:
            cursor.execute("SHOW GLOBAL VARIABLES LIKE 'wsrep_on'")  # Some builds lack it.
            _nodes[connection.alias] = ("wsrep_on", "ON") in cursor.fetchall()
    return _nodes[connection.alias]


def may_be_lost_race(alias: str, error: BaseException | None) -> bool:
    """Return ``True`` if MariaDB has rolled back the whole transaction in favour of another, ``False`` otherwise."""
    is_of_mariadb = isinstance(error, DatabaseFailure) and connections[alias].vendor == "mysql"
    return error is not None and is_of_mariadb and sqlstate(find_first_failure(error)) == "40P01"


def has_lost_race(alias: str, claim: ClaimRow, error: BaseException) -> bool:
    """Return ``True`` if a rival in the cluster has the key after ``error``, ``False`` otherwise. Roll back first."""
    connection = connections[alias]
    if not may_be_lost_race(alias, error) or connection.in_atomic_block:
        return False
    now = Func(template=DIALECTS["mysql"].now, output_field=DateTimeField())
    rivals = IdempotencyKey.objects.using(alias).filter(id=claim.id).exclude(owner_token=claim.owner_token)
    try:
        catch_up(connection)
        # The rollback may have brought back an expired record.
        return _is_node(connection) and rivals.exclude(expires_at__lte=now).exists()
    except DatabaseFailure:
        return False  # A node that loses the quorum ends its transactions with the same error.
