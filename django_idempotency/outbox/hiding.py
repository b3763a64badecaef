"""Hide a request's task rows from sweepers while Django's ``ImmediateBackend`` runs those tasks, however long it takes.

A sweeper would run the tasks out of order, and without the context of their calls. One thread in each process therefore
keeps moving the ``due_at`` of these rows. If the process dies, they soon become due.
"""

import logging
import time
from collections.abc import Callable
from contextlib import suppress

from django.db import connections

from ..core.processes import per_process
from ..core.threads import start_thread
from ..transactions.errors import error_class

logger = logging.getLogger("django_idempotency")

HIDDEN_SECONDS = 30.0

_hiders = per_process(set[Callable[[], None]])
_start_once = per_process(lambda: start_thread("hiding", _repeat))


def start(hide: Callable[[], None]) -> None:
    """Have another thread call ``hide`` again and again. Each call must hide the rows for ``HIDDEN_SECONDS``."""
    with suppress(RuntimeError):  # The process has too many threads. The next request tries again.
        _start_once()
    _hiders().add(hide)


def stop(hide: Callable[[], None]) -> None:
    _hiders().discard(hide)


def _repeat() -> None:
    while True:
        time.sleep(HIDDEN_SECONDS / 4)  # The rows stay hidden even if two rounds fail.
        for hide in _hiders().copy():
            try:
                hide()
            except Exception as error:  # noqa: BLE001 - the next round tries again
                logger.warning("The tasks of a running request could not be hidden: %s", error_class(error))
        connections.close_all()
