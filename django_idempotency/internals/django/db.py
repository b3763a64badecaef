"""What Django notes about the transaction of a connection: its blocks, its errors and its hooks.

A claim begins and ends its transaction in different calls, and must know whether the end will commit. Django's public
functions tell neither which block they will end, nor that they will roll back silently.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from ..psycopg import ACTIVE, IN_ERROR, UNKNOWN, status_of

# The arguments of Atomic.__exit__().
COMMIT = (None, None, None)
ROLL_BACK = (RuntimeError, RuntimeError("rolled back"), None)


class Nesting(NamedTuple):
    """The open blocks and savepoints of a connection, outermost first."""

    blocks: list[Any]
    savepoints: list[Any]


def read_nesting(connection: BaseDatabaseWrapper) -> Nesting:
    return Nesting([*connection.atomic_blocks], [*connection.savepoint_ids])


def is_as_left(connection: BaseDatabaseWrapper, nesting: Nesting) -> bool:
    """Return ``True`` if these blocks and savepoints are open, and no ``copy()`` or ``stream()`` is unfinished."""
    return (connection.atomic_blocks, connection.savepoint_ids) == nesting and status_of(connection) != ACTIVE


def pin(connection: Any) -> tuple[Nesting, Nesting]:
    """Let no end of a block commit until :func:`rewind`. Return the nesting before and after.

    Django commits when its list of savepoints is empty. With one more entry there, it runs out of blocks first.
    """
    blocks, savepoints = [*connection.atomic_blocks], connection.savepoint_ids
    savepoints.append(None)
    return Nesting(blocks, savepoints[:-1]), Nesting(blocks, [*savepoints])


def rewind(connection: BaseDatabaseWrapper, nesting: Nesting) -> None:
    """Roll back the blocks that have begun since ``nesting``, and make its innermost one the next to end."""
    for left_open in reversed(connection.atomic_blocks[len(nesting.blocks) :]):
        if len(connection.atomic_blocks) == 1:
            connection.savepoint_ids.clear()  # A pin would keep the transaction open.
        left_open.__exit__(*ROLL_BACK)
    connection.atomic_blocks[:], connection.savepoint_ids[:] = nesting


def count_blocks(connection: BaseDatabaseWrapper) -> int:
    return len(connection.atomic_blocks)


def within_test_case(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` if the innermost open block is that of Django's ``TestCase``, ``False`` otherwise."""
    return bool(connection.atomic_blocks) and connection.atomic_blocks[-1]._from_testcase  # type: ignore[attr-defined]


def find_blocks(connection: BaseDatabaseWrapper) -> list[Any]:
    """Return the open ``atomic()`` blocks without those of Django's ``TestCase``, outermost first."""
    return [block for block in connection.atomic_blocks if not block._from_testcase]  # type: ignore[attr-defined]


def began_in_autocommit(connection: BaseDatabaseWrapper) -> bool:
    """Return ``False`` if the outermost block ends without a COMMIT."""
    return connection.commit_on_exit


def enter_closed(connection: BaseDatabaseWrapper, atomic: transaction.Atomic) -> None:
    """Open a block while the database is down. Django ends that of a closed connection without asking for another."""
    connection.in_atomic_block = connection.closed_in_transaction = True
    connection.atomic_blocks.append(atomic)


def cannot_commit(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` if the open transaction can only roll back, even if the view has caught the error."""
    if connection.needs_rollback or connection.closed_in_transaction or connection.connection is None:
        return True
    # The other databases undo only the statement that failed. If MariaDB undid more, ``require_same_transaction`` notices.
    return status_of(connection) in {IN_ERROR, UNKNOWN}


def was_closed(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` if ``close()`` was called in the transaction. That is no outage."""
    return connection.closed_in_transaction


def had_errors(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` after an error other than wrong data, even if it was caught. A rollback forgets it."""
    return connection.errors_occurred


def set_errors(connection: BaseDatabaseWrapper, occurred: bool) -> None:
    connection.errors_occurred = occurred


def close_after_request(connection: BaseDatabaseWrapper) -> None:
    connection.close_at = 0


def forget_schema(connection: BaseDatabaseWrapper) -> None:
    """Make django-tenants choose the schema again. Behind PgBouncer, each transaction can have another session."""
    if hasattr(connection, "search_path_set_schemas"):
        connection.search_path_set_schemas = None


def hooks_of(connection: BaseDatabaseWrapper) -> list[Any]:
    """Return Django's own list of ``on_commit`` hooks, each as ``(savepoints, function, robust)``.

    Django removes each hook that it runs, and takes a new list when it drops them.
    """
    return connection.run_on_commit


def wrappers_of(connection: BaseDatabaseWrapper) -> list[Any]:
    """Return Django's own list of ``execute_wrapper()``, whose blocks can only end in the order of their nesting."""
    return connection.execute_wrappers


def count_savepoints(connection: BaseDatabaseWrapper) -> int:
    """Return how many savepoints are open."""
    return sum(savepoint is not None for savepoint in connection.savepoint_ids)


def supports_multiple_statements(connection: BaseDatabaseWrapper) -> bool:
    """Return ``True`` if one message can have several statements, ``False`` otherwise."""
    return (
        connection.vendor == "postgresql"
        # Only cursors that bind parameters on the client have this method. Others cannot send a second statement.
        and hasattr(getattr(connection.connection, "cursor_factory", None), "mogrify")
        # A wrapper may add a statement, as pghistory does, whose result would be taken for that of ours.
        and not connection.execute_wrappers
    )
