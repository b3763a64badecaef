"""Close a database connection that is broken, or leads to a former primary, and go on with a new one."""

from collections.abc import Callable
from contextlib import nullcontext

from django.db import Error as DatabaseFailure, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..internals.django import db
from .connecting import replaced_connection
from .errors import is_too_many_connections, leaves_connection_usable
from .state import has_lost_connection


def drop_if_broken(connection: BaseDatabaseWrapper) -> None:
    """Close a broken connection, so that the next statement opens a new one. Inside a transaction, do nothing."""
    if connection.in_atomic_block:
        return
    if connection.vendor == "mysql" and db.had_errors(connection):
        # Django's health check would make PyMySQL 1.1 reconnect, with the server's isolation level. Autocommit could be
        # off then, so that the writes of later requests would not be committed.
        connection.close()
    drop_if_read_only(connection)
    connection.close_if_unusable_or_obsolete()


def drop_if_read_only(connection: BaseDatabaseWrapper) -> None:
    """Close a connection to a demoted PostgreSQL primary, which Django's health check accepts. This sends no SQL."""
    driver = connection.connection
    if connection.vendor != "postgresql" or driver is None or driver.closed:
        return
    if "on" in map(driver.info.parameter_status, ("in_hot_standby", "default_transaction_read_only")):
        if connection.in_atomic_block:
            db.close_after_request(connection)
        else:
            driver.close()  # A pool would hand it out again.
            connection.close()


def drop_lost_connections() -> None:
    """Close the connections that were lost. Django does so only around requests, and a message consumer has none.

    ``close_old_connections()`` would also close working ones, and their locks and writes would be lost silently.
    """
    for connection in connections.all(initialized_only=True):
        is_in_transaction = connection.in_atomic_block or not connection.autocommit
        if db.had_errors(connection) and not is_in_transaction and has_lost_connection(connection):
            connection.close()


def drop_after(error: DatabaseFailure, connection: BaseDatabaseWrapper) -> None:
    """Close a connection that ``error`` may have broken. A working one stays open, and keeps its settings."""
    if not leaves_connection_usable(error):
        drop_if_broken(connection)  # also if it is older than CONN_MAX_AGE, and may lead to a former primary


def repeat_if_broken[Result](connection: BaseDatabaseWrapper, act: Callable[[], Result]) -> Result:
    """Return what ``act`` returns, and call it again on a new connection if this one is broken.

    A connection that broke during a call to another system fails at the first statement after it. ``act`` must be safe
    to repeat.
    """
    try:
        # If a worker timeout has left a MariaDB result unread, closing the cursor raises an unwrapped driver error.
        with connection.wrap_database_errors:
            return act()
    except DatabaseFailure as error:
        if connection.in_atomic_block:
            raise
        drop_after(error, connection)
        return _repeat_on_new_connection(connection, act)


def _repeat_on_new_connection[Result](connection: BaseDatabaseWrapper, act: Callable[[], Result]) -> Result:
    # After a restart of the server, PostgreSQL's pool can hand out broken connections. One that is still open works.
    bypasses_pool = connection.vendor == "postgresql" and connection.connection is None
    try:
        with replaced_connection(connection.alias) if bypasses_pool else nullcontext():
            return act()
    except DatabaseFailure as error:
        has_pool = getattr(connection, "pool", None) is not None
        if not has_pool or not is_too_many_connections(error):
            raise
    # The pool has replaced the broken connection with the last one that the server allows, so use that one.
    return act()
