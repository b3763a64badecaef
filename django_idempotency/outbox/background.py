"""A thread that sends the tasks for which a response does not wait."""

from __future__ import annotations

import atexit
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from threading import Lock, Thread
from uuid import UUID

from django.db import connections

from ..transactions.errors import error_class

logger = logging.getLogger("django_idempotency")

_EXIT_SECONDS = 10.0


class BackgroundSender:
    """It holds only ids. The tasks are in the database, where a sweep finds them if this process dies."""

    def __init__(self, send: Callable[[str, Sequence[UUID]], None]) -> None:
        self._send = send
        self._lock = Lock()
        self._waiting: dict[str, list[UUID]] = defaultdict(list)
        self._thread: Thread | None = None
        atexit.register(self.wait, _EXIT_SECONDS)  # A management command may end right after its COMMIT.

    def add(self, alias: str, staged_id: UUID) -> None:
        with self._lock:
            self._waiting[alias].append(staged_id)
            if self._thread is None:
                thread = Thread(target=self._run, name="idempotency-outbox-background", daemon=True)
                thread.start()
                self._thread = thread

    def wait(self, seconds: float) -> None:
        if thread := self._thread:
            thread.join(seconds)

    def _take_waiting(self) -> dict[str, list[UUID]]:
        with self._lock:
            waiting, self._waiting = self._waiting, defaultdict(list)
            if not waiting:
                self._thread = None
            return waiting

    def _run(self) -> None:
        while waiting := self._take_waiting():
            for alias, ids in waiting.items():
                try:
                    try:
                        self._send(alias, ids)
                    finally:
                        connections.close_all()
                except Exception as failure:  # noqa: BLE001 - the thread has to go on
                    logger.warning("Tasks on %r are left to the sweep: %s", alias, error_class(failure))
