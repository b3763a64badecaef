"""Let the coroutines that a claim waits for run to their end, whatever an ASGI server does with their request.

This needs private names, because neither asgiref nor Python has a public switch.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from asgiref.sync import SyncToAsync

from ..core.processes import per_process

_GRACE = 1.0
"""Seconds for the middleware of the last requests, which may save a session, or wait in a thread too."""

_PAUSE = 0.01

_needed: Callable[[], dict[object, tuple[int, asyncio.AbstractEventLoop]]] = per_process(dict)
"""The thread and the event loop of each request that is in a protected view."""


def shield_coroutines() -> None:
    """Let what this thread awaits by ``async_to_sync()`` run to its end, even if the client of the request hangs up."""
    # asgiref cancels the tasks in this list. It sets a new one with each call in a thread.
    SyncToAsync.threadlocal.task_context = None


def keep_loop(request: object) -> None:
    """Until :func:`release_loop`, run the event loop of this thread again if the process ends without it.

    Daphne and Granian stop their loop under a request. A thread that waits for it would keep the process alive for
    ever, with its transaction open.
    """
    if loop := getattr(SyncToAsync.threadlocal, "main_event_loop", None):
        _needed()[request] = threading.get_ident(), loop


def release_loop(request: object) -> None:
    _needed().pop(request, None)


def _resume_stopped_loops() -> None:
    running = _needed().copy()
    stranded = {request: (thread, loop) for request, (thread, loop) in running.items() if _is_stopped(loop)}
    while any(request in _needed() for request in stranded):
        for request, (thread, loop) in stranded.items():
            if request in _needed() and _waits_for_loop(thread):  # Not earlier: its other tasks go on too.
                loop.run_until_complete(_wait_for(request))
        time.sleep(_PAUSE)


def _is_stopped(loop: asyncio.AbstractEventLoop) -> bool:
    return not loop.is_running() and not loop.is_closed()


def _waits_for_loop(thread: int) -> bool:
    """Return ``True`` if the thread is idle in ``async_to_sync()``, ``False`` otherwise."""
    frame = sys._current_frames().get(thread)  # noqa: SLF001 - documented
    return bool(
        frame and frame.f_back and (frame.f_back.f_code.co_name, frame.f_code.co_name) == ("run_until_future", "wait")
    )


async def _wait_for(request: object) -> None:
    while request in _needed():  # noqa: ASYNC110 - Another thread ends it.
        await asyncio.sleep(_PAUSE)
    if others := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(others, timeout=_GRACE)


# Python calls this before it closes its thread pools and waits for threads. It calls those of atexit afterwards.
with suppress(RuntimeError):  # The main thread has ended already, and another one starts Django.
    threading._register_atexit(_resume_stopped_loops)  # type: ignore[attr-defined]  # noqa: SLF001
