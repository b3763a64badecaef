"""End a wait in the queue of a pooler, which no time-out of the server counts, by breaking a connection.

That needs the driver's socket, so it works only on PostgreSQL.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from threading import Event
from time import monotonic

from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.contexts import contextmanager
from ..core.threads import start_thread
from ..internals.django import db

LONGEST_WAIT = 3
"""The seconds after which a statement that takes milliseconds is assumed to be stuck."""


class CutOff(Exception):
    """The block has lasted too long, and its connection is broken."""


class Countdown:
    """Breaks a socket when its seconds have passed, unless it is stopped or restarted before."""

    has_cut = False

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._is_stopped = Event()

    def restart(self) -> None:
        self._deadline = monotonic() + self._seconds

    def stop(self) -> None:
        self._is_stopped.set()

    def run(self, line: socket.socket) -> None:
        self.restart()
        while (left := self._deadline - monotonic()) > 0:
            if self._is_stopped.wait(left):
                return
        self.has_cut = True
        with suppress(OSError):
            line.shutdown(socket.SHUT_RDWR)


@contextmanager
def cut_off_after(seconds: float, connection: BaseDatabaseWrapper) -> Iterator[Countdown]:
    """Break the connection if this block lasts too long.

    If the block opens the connection, the seconds count from then on. Connecting has its own limit for each host, and
    may use that up before a later host answers.

    :raises CutOff: the connection was broken.
    """
    timer = Countdown(seconds)

    def watch() -> None:
        if connection.vendor != "postgresql":
            return
        with connection.wrap_database_errors:
            descriptor = connection.connection.fileno()
        # The thread gets a duplicate, because the driver may close its descriptor, whose number would be used again.
        line = stack.enter_context(socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM))
        with suppress(RuntimeError):  # The process has too many threads, so the block has no limit.
            stack.callback(start_thread("cutting-off", lambda: timer.run(line)).join)
        stack.callback(timer.stop)

    try:
        with ExitStack() as stack:
            if connection.connection is None:
                # The statements with which Django and the project set up a new connection wait in the pooler too.
                stack.enter_context(db.calling_before_set_up(connection, watch))
            else:
                watch()
            yield timer
    except Exception:
        if not timer.has_cut:
            raise
    if timer.has_cut:
        if connection.connection is not None:
            connection.connection.close()  # Otherwise, Django or its pool might not notice, and use it again.
        raise CutOff
