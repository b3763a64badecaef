"""Let the coroutines that a claim waits for run to their end, whatever an ASGI server does with their request.

This needs private names, because neither asgiref nor Python has a public switch.
"""

from __future__ import annotations

import atexit
import threading
from asyncio import AbstractEventLoop
from weakref import WeakKeyDictionary

from asgiref.sync import SyncToAsync

_loops: WeakKeyDictionary[threading.Thread, AbstractEventLoop] = WeakKeyDictionary()
"""The event loop that runs the coroutines of each thread."""


def shield_coroutines() -> None:
    """Let what this thread awaits by ``async_to_sync()`` go on if the client hangs up, or the server stops."""
    # asgiref cancels the tasks in this list. It sets a new one with each call in a thread.
    SyncToAsync.threadlocal.task_context = None
    if loop := getattr(SyncToAsync.threadlocal, "main_event_loop", None):
        _loops[threading.current_thread()] = loop


def _resume_stopped_loops() -> None:
    """Daphne and Granian stop their loop while threads wait for it. Those would keep the process and its locks."""
    for loop in {_loops.get(thread) for thread in threading.enumerate()}:
        if loop is not None and not loop.is_running() and not loop.is_closed():
            _run_until_exit(loop)


def _run_until_exit(loop: AbstractEventLoop) -> None:
    """Run the loop until Python has waited for all threads. The exit handlers of the project may need it afterwards."""
    runner = threading.Thread(target=loop.run_forever, name="idempotency-exit", daemon=True)
    runner.start()

    @atexit.register
    def stop() -> None:
        loop.call_soon_threadsafe(loop.stop)
        runner.join(timeout=1)


# Python calls these before it waits for threads, and those of atexit only afterwards.
threading._register_atexit(_resume_stopped_loops)  # type: ignore[attr-defined]  # noqa: SLF001
