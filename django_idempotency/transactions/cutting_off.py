"""End a wait in the queue of a pooler, which no time-out of the server counts, by breaking a connection.

That needs the driver's socket, so it works only on PostgreSQL.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from threading import Event

from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.contexts import contextmanager
from ..core.threads import start_thread
from ..internals.django import db

LONGEST_WAIT = 3
"""The seconds after which a statement that takes milliseconds is assumed to be stuck."""


class CutOff(Exception):
    """The block has lasted too long, and its connection is broken."""


@contextmanager
def cut_off_after(seconds: float, connection: BaseDatabaseWrapper) -> Iterator[Event]:
    """Break the connection if this block lasts too long. The event is set when that happens.

    If the block opens the connection, the seconds count from then on. Connecting has its own limit for each host, and
    may use that up before a later host answers.

    :raises CutOff: the connection was broken.
    """
    has_ended, is_cut = Event(), Event()

    def cut(line: socket.socket) -> None:
        if not has_ended.wait(seconds):
            is_cut.set()
            with suppress(OSError):
                line.shutdown(socket.SHUT_RDWR)

    def watch() -> None:
        if connection.vendor != "postgresql":
            return
        with connection.wrap_database_errors:
            descriptor = connection.connection.fileno()
        # The thread gets a duplicate, because the driver may close its descriptor, whose number would be used again.
        line = stack.enter_context(socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM))
        with suppress(RuntimeError):  # The process has too many threads, so the block has no limit.
            stack.callback(start_thread("cutting-off", lambda: cut(line)).join)
        stack.callback(has_ended.set)

    try:
        with ExitStack() as stack:
            if connection.connection is None:
                # The statements with which Django and the project set up a new connection wait in the pooler too.
                stack.enter_context(db.calling_before_set_up(connection, watch))
            else:
                watch()
            yield is_cut
    except Exception:
        if not is_cut.is_set():
            raise
    if is_cut.is_set():
        if connection.connection is not None:
            connection.connection.close()  # Otherwise, Django or its pool might not notice, and use it again.
        raise CutOff
