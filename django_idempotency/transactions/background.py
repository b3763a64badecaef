"""The database connections of background threads, such as the one that renews leases."""

import threading
import traceback
from collections.abc import Iterator

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.contexts import contextmanager
from ..core.processes import per_process
from .connecting import own_connection

PATIENCE = 1.0
"""Seconds that one piece of background work waits for another one."""

_in_background = per_process(threading.Lock)


@contextmanager
def background_connection(alias: str) -> Iterator[BaseDatabaseWrapper]:
    """Open a new connection for a background thread.

    There is one at a time, so that a process needs one connection more than it has threads. After ``PATIENCE`` a second
    one is opened, because leases must be renewed even while saving the outcome counts hangs.
    """
    turn = _in_background()
    has_turn = turn.acquire(timeout=PATIENCE)
    try:
        with own_connection(alias) as connection:
            yield connection
    finally:
        if has_turn:
            turn.release()


@contextmanager
def background_round() -> Iterator[None]:
    """Do one round of the work of a background thread. Project code runs there too, such as log handlers."""
    try:
        try:
            yield
        finally:
            # That code may have taken a connection from Django's pool, and no request ends here to give it back.
            connections.close_all()
    except Exception:  # noqa: BLE001 - The thread must go on. Its log may be what has failed.
        traceback.print_exc()
