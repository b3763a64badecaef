"""Classify database errors in the same way for PostgreSQL, MariaDB, MySQL and SQLite."""

from __future__ import annotations

from django.db import Error as DatabaseFailure, InterfaceError, InternalError, OperationalError
from django.db.transaction import TransactionManagementError


def error_class(error: BaseException) -> str:
    """Return the name of the class of an error. Log it instead of a message that may quote values of a row.

    MariaDB and SQLite have one class for most errors, so their code follows the name.
    """
    cls = type(error.__cause__ or error)
    if not cls.__module__.startswith(("MySQLdb", "pymysql", "sqlite3")):  # In other errors, a number may be a value.
        return cls.__name__
    code = _number(error) or getattr(error.__cause__, "sqlite_errorname", None)  # from Python 3.11 on
    return f"{cls.__name__} {code}" if code else cls.__name__


def _number(error: BaseException) -> int | None:
    """Return the MariaDB or MySQL error number of the driver's exception behind ``error``, or ``None``."""
    cause = error.__cause__
    if cause is not None and cause.args and isinstance(cause.args[0], int):
        return cause.args[0]
    return None


def _message(error: BaseException) -> str:
    """Return the text that an error was raised with. ``str()`` of a project's error may query rows that are gone."""
    if error.args and isinstance(error.args[0], str):
        return error.args[0]
    return ""


_STATES = {
    1020: "40001",  # with innodb_snapshot_isolation, somebody else has changed the row
    1040: "08004",  # too many connections
    1041: "08004",  # the server has no memory for another connection
    1043: "08004",  # the handshake has failed
    1045: "08004",  # access denied
    1047: "08006",  # a node of Galera has no quorum, or is still joining
    1053: "57P01",  # the server is shut down
    1054: "42703",  # a column is missing
    1129: "08004",  # the host is blocked
    1130: "08004",  # the host is not allowed
    1135: "08004",  # the server cannot start another thread
    1142: "42501",  # a privilege on the table is missing
    1143: "42501",
    1146: "42P01",  # the table is missing
    1159: "08006",  # the server has waited too long for the client
    1184: "08004",  # the server has ended a new connection, as when init_connect fails
    1203: "08004",  # too many connections of this user
    1205: "55P03",
    1213: "40P01",
    1226: "08004",  # another limit of this user
    1290: "25006",  # the server is read-only
    1317: "57014",
    1698: "08004",  # access denied, without a password
    1792: "25006",
    1820: "08004",  # the password has expired
    1836: "25006",
    1862: "08004",
    1927: "57P01",  # the connection was killed
    1969: "57014",  # max_statement_time
    3024: "57014",  # MySQL's max_execution_time
    3032: "08004",  # MySQL is in offline mode
    3118: "08004",  # MySQL: the account is locked
    3169: "57P01",  # MySQL: the connection was killed
    3572: "55P03",  # MySQL: NOWAIT has met a lock
    3955: "08004",  # MySQL: too many wrong passwords
    4031: "08006",  # MySQL has closed an idle connection
    4150: "08004",  # too many wrong passwords
    4151: "08004",  # the account is locked
}
"""The numbers of the errors of MariaDB and MySQL, and the SQLSTATE that PostgreSQL gives the same error."""

_NOT_SENT = ("number of parameters must be", "another command is already in progress")
"""libpq's messages when it refuses to send a statement, for example after a worker timeout.

These errors have no SQLSTATE, so they would be mistaken for a lost connection.
"""


def sqlstate(error: BaseException) -> str | None:
    """Return the SQLSTATE that PostgreSQL has for a database error, or ``None`` if none is known."""
    if isinstance(error, OperationalError) and _message(error) == "database is locked":  # SQLite
        return "55P03"
    if (number := _number(error)) is not None:
        # The driver has 0 for a closed connection, and from 2000 to 2999 for one that has failed.
        is_disconnected = number == 0 or 2000 <= number <= 2999
        return _STATES.get(number, "08006" if is_disconnected else "HY000")
    original = error.__cause__ or error  # Django does not wrap the errors of psycopg's copy().
    state: str | None = getattr(original, "sqlstate", None)
    if state is None and any(words in _message(original) for words in _NOT_SENT):
        return "55000"
    if state in ("XX000", "57000") and _is_pgpool_disconnect(original):
        return "08006"
    return state


def _is_pgpool_disconnect(error: BaseException) -> bool:
    """Return whether Pgpool-II has lost its server, or has closed an idle connection."""
    diagnosis = getattr(error, "diag", None)  # The errors of asyncpg have none.
    # If its connection to the server was reset, Pgpool-II calls that an ERROR, and disconnects all the same.
    return diagnosis is not None and (diagnosis.severity == "FATAL" or "pool_" in (diagnosis.source_file or ""))


SERIALIZATION_FAILURE = "40001"
"""SQLSTATE of a write to a row that is being moved to another partition: its claim has just been sealed."""

IDLE_TIMEOUT = "25P03"
"""SQLSTATE of ``idle_in_transaction_session_timeout``, after which the server closes the connection."""

_POOL_IS_BUSY = "53300"
"""SQLSTATE with which the pooler Odyssey disconnects a client that waited too long for a server connection."""

_TRANSIENT = {
    "40001": "it could not be serialized with another transaction",
    "40P01": "it was in a deadlock with another transaction",
    "55P03": "it waited too long for a lock",
    "57014": "a statement of it was cancelled, or ran into statement_timeout",
    "25P04": "it took longer than transaction_timeout",
    IDLE_TIMEOUT: "it went too long without a statement; the limit is RENEWAL_CAP, a lease that is set in ATOMIC "
    "mode, or the server's idle_in_transaction_session_timeout if that is shorter",
}


def transient_cause(error: BaseException) -> str | None:
    """Return why a request failed that can succeed if it is repeated as a whole, or ``None`` for other errors."""
    if is_connection_failure(error):
        return "a connection was lost or refused, as after a restart, a failover or a fault of the network"
    return _TRANSIENT.get(sqlstate(error) or "")


def is_temporary(error: BaseException) -> bool:
    """Return ``True`` if the error has a :func:`transient_cause`, or the server is read-only, as after a failover."""
    return transient_cause(error) is not None or sqlstate(error) == "25006"


def leaves_connection_usable(error: BaseException) -> bool:
    """Return whether the connection is known to work after this error."""
    return sqlstate(error) in _TRANSIENT.keys() - {IDLE_TIMEOUT, "25P04"}  # These two timeouts close it.


def is_connection_failure(error: BaseException) -> bool:
    """Return whether a connection could not be opened or was lost."""
    if isinstance(error, InterfaceError):  # PyMySQL raises it for each statement after the first that has failed.
        return sqlstate(error) == "08006"
    # psycopg raises an InternalError if PgBouncer adds an error of its own to that of the server.
    if not isinstance(error, OperationalError | InternalError):
        return False
    state = sqlstate(error)
    # Most SQLite errors have no SQLSTATE either, but do not mean a lost connection.
    has_state = state is not None or hasattr(error.__cause__, "sqlstate")
    return is_lost(state) and has_state


def may_be_idle_timeout(error: BaseException) -> bool:
    """Return ``True`` if the connection was closed by the idle timeout, or for an unknown reason.

    The reason is lost if the connection is reset before the driver has read it.
    """
    state = sqlstate(error)
    return state == IDLE_TIMEOUT or (is_connection_failure(error) and (state is None or state.startswith("08")))


def is_too_many_connections(error: BaseException) -> bool:
    return any(words in _message(error) for words in ("too many", "connection slots"))  # Such errors have no SQLSTATE.


def may_hide_outage(error: BaseException | None) -> bool:
    """Return ``True`` for pydantic's errors, which keep only the text of a database error raised during validation."""
    return type(error).__module__.startswith("pydantic")


def is_lost(state: str | None) -> bool:
    """Return whether this is the SQLSTATE of a lost connection.

    ``None`` counts as lost too. The last statement may or may not have taken effect.
    """
    return state is None or state.startswith(("08", "57P", _POOL_IS_BUSY))


def is_cut_short(error: BaseException) -> bool:
    """Return ``True`` if a batch of statements was interrupted, so that a COMMIT in it may already have run."""
    if _message(error) == "query_wait_timeout" or sqlstate(error) == _POOL_IS_BUSY:
        return False  # The pooler had no free connection, so the server has seen nothing.
    return is_connection_failure(error) or sqlstate(error) == "57014"


def is_in_broken_transaction(error: BaseException) -> bool:
    """Return ``True`` if an earlier statement broke the transaction, so that any other one would fail like this."""
    return isinstance(error, TransactionManagementError) or sqlstate(error) == "25P02"


def find_first_failure(error: BaseException) -> BaseException:
    """Return the error that broke the transaction if ``error`` only follows from it, as one in ``finally``."""
    earlier = error.__context__ if is_in_broken_transaction(error) else None
    # Follow __context__, because Django may set __cause__ to an older error. Skip the driver's exceptions in the chain.
    while earlier is not None and (is_in_broken_transaction(earlier) or not isinstance(earlier, DatabaseFailure)):
        earlier = earlier.__context__
    return error if earlier is None else earlier
