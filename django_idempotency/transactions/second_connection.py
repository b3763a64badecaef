"""The connection on which a claim commits while the transaction of its request stays open.

Behind a pooler, each request may hold one connection to the server and wait for another, so that none goes on. So a
probe comes before the claim, and the request gives up if that is not answered in time. The claim itself has no such
limit: cut off, it might have committed, and its key would be interrupted although the view never ran.

The probe's limit needs the driver's socket, so on MariaDB and MySQL only connecting has one. The look-up of a host's
name has none, and each address of the host gets the limit for connecting anew.

The connection stays open as long as Django's own, unless the project has a receiver of ``connection_created``.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, nullcontext, suppress
from random import uniform
from threading import Event
from time import monotonic
from weakref import WeakKeyDictionary

from django.db import Error as DatabaseFailure, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from ..core.contexts import contextmanager
from ..core.errors import IdempotencyError, StoreUnavailable
from ..core.threads import start_thread
from ..internals.django import db
from ..internals.django.signals import list_receivers
from .connecting import copy_connection, drop_if_read_only, find_second_address, replaced_connection
from .errors import error_class, is_connection_failure

LONGEST_WAIT = 3
"""In seconds, for connecting, and for the probe at an address of its own."""

_WAIT_IN_SHARED_POOL = (1.0, 1.5)
"""The range of seconds without such an address. Not all give up at once, so some can use what the first gives up.

It is shorter, because each transaction of each request may queue for that long, and a request has several."""

# A standby or a copy has the same names and ids as its primary, but has started at another time. The id of the table
# differs if another role has another search_path.
_IDENTITY = {
    "postgresql": "SELECT extract(epoch FROM pg_postmaster_start_time())::text, current_database(), "
    "to_regclass('idempotency_key')::oid",
    "mysql": "SELECT @@hostname, @@port, @@datadir, @@server_id, DATABASE()",
}


class NoSecondConnection(StoreUnavailable):
    """Nothing was claimed. The reason names the way out."""


_kept: WeakKeyDictionary[BaseDatabaseWrapper, BaseDatabaseWrapper] = WeakKeyDictionary()
"""The second connection of each of Django's, between two claims."""


@contextmanager
def second_connection(alias: str) -> Iterator[BaseDatabaseWrapper]:
    """Provide a connection that has just answered, and keep it until Django closes its own.

    :raises NoSecondConnection: it has not answered, or leads to another database.
    """
    own = connections[alias]
    second = _find_or_make(own)
    may_keep = False
    try:
        _probe(own, second)
        yield second
        may_keep = True
    except IdempotencyError as refusal:
        may_keep = refusal.status < 500 and refusal.__cause__ is None  # such as the 409 of a duplicate
        raise
    finally:
        if not may_keep or db.had_errors(second) or not _may_be_kept(own):
            second.close()


def _may_be_kept(own: BaseDatabaseWrapper) -> bool:
    """A project's receiver of ``connection_created`` may choose the tenant, whom a later claim must not inherit."""
    modules = (str(getattr(each, "__module__", "")) for each in list_receivers(connection_created, type(own)))
    is_set_up_by_project = not all(each.startswith(("django.", "django_idempotency.")) for each in modules)
    return own.settings_dict["CONN_MAX_AGE"] != 0 and not is_set_up_by_project


def _find_or_make(own: BaseDatabaseWrapper) -> BaseDatabaseWrapper:
    new = copy_connection(own, find_second_address(own.alias))
    options = new.settings_dict["OPTIONS"]
    options["connect_timeout"] = min(int(options["connect_timeout"] or 0) or LONGEST_WAIT, LONGEST_WAIT)
    if not _may_be_kept(own):
        return new
    kept = _kept.get(own)
    if kept is None:
        db.call_before(own, "close", lambda: _kept[own].close())  # noqa: PLW0108 - It may be replaced.
    elif kept.settings_dict == new.settings_dict:
        drop_if_read_only(kept)
        return kept
    else:
        kept.close()  # A project may point the alias at the database of each tenant.
    _kept[own] = new
    return new


def _probe(own: BaseDatabaseWrapper, second: BaseDatabaseWrapper) -> None:
    # For each claim, because after a failover a pooler leads elsewhere without closing a connection.
    has_address = bool(find_second_address(own.alias))
    question = _IDENTITY[own.vendor] if has_address else "SELECT 1"
    setting = f"IDEMPOTENCY['SECOND_CONNECTION'][{own.alias!r}]"
    try:
        expected = _ask(own, question) if has_address else None
    except DatabaseFailure as error:
        raise NoSecondConnection(f"the request's own connection has failed: {_describe(error)}.") from error
    wait = LONGEST_WAIT if has_address else uniform(*_WAIT_IN_SHARED_POOL)  # noqa: S311 - no secret
    try:
        with replaced_connection(own.alias, lambda _: nullcontext(second)):  # A receiver may use the ORM.
            answer = _ask_in_time(second, question, wait)
    except (DatabaseFailure, TimeoutError) as error:
        advice = (
            f"Check the address in {setting}, and the size of its pool."
            if has_address
            else f"If requests hold all connections of a pooler or the server, set another address in {setting}."
        )
        cause = f"the claim needs a second connection to {own.alias!r}, and got none: {_describe(error)}"
        raise NoSecondConnection(f"{cause}. {advice}") from error
    if has_address and answer != expected:
        raise NoSecondConnection(f"{setting} leads to a standby, or to another database or schema than its alias.")


def _describe(error: Exception) -> str:
    """Only the messages of connection errors are sure to quote no row."""
    if isinstance(error, TimeoutError):
        return "none was free in time"
    return f"{error_class(error)}: {error}".strip() if is_connection_failure(error) else error_class(error)


def _ask(connection: BaseDatabaseWrapper, question: str) -> object:
    with connection.cursor() as cursor:
        cursor.execute(question)
        return cursor.fetchone()


def _ask_in_time(connection: BaseDatabaseWrapper, question: str, wait: float) -> object:
    latest = monotonic() + LONGEST_WAIT
    if connection.connection is not None:
        # The server may have closed it since the last request, which need not fail this one.
        with suppress(DatabaseFailure), _cut_off(connection, wait, latest):
            return _ask(connection, question)
        connection.close()
    with _cut_off(connection, wait, latest):
        return _ask(connection, question)


@contextmanager
def _cut_off(connection: BaseDatabaseWrapper, wait: float, latest: float) -> Iterator[None]:
    """Break the connection if this block lasts too long. No time-out of the server counts a wait in the pooler.

    :param wait: the seconds from when the connection is open, because connecting to a distant server is slow.
    :raises TimeoutError: it was broken.
    """
    has_ended, is_cut = Event(), Event()

    def cut(line: socket.socket) -> None:
        if not has_ended.wait(min(wait, latest - monotonic())):
            is_cut.set()
            with suppress(OSError):
                line.shutdown(socket.SHUT_RDWR)

    def watch() -> None:
        if connection.vendor != "postgresql" or connection.connection is None:
            return
        with connection.wrap_database_errors:
            descriptor = connection.connection.fileno()
        # A duplicate, because the driver may close its descriptor, whose number another thread would get.
        line = stack.enter_context(socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM))
        with suppress(RuntimeError):  # The process has too many threads, so the probe has no limit.
            stack.callback(start_thread("probe", lambda: cut(line)).join)
        stack.callback(has_ended.set)

    try:
        with ExitStack() as stack:
            # The statements with which Django and the project set up a new connection wait in the pooler too.
            stack.callback(db.call_before(connection, "init_connection_state", watch))
            watch()
            yield
    finally:
        if is_cut.is_set():
            raise TimeoutError
