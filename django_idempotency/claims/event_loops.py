"""Let the coroutines that a claim waits for run to their end, whatever an ASGI server does with their request.

This needs private names, because neither asgiref nor Python has a public switch.
"""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress

from asgiref.sync import SyncToAsync

_GRACE = 1.0
"""Seconds for the middleware of the last requests, which may save a session, or wait in a thread too."""

_needed: dict[object, asyncio.AbstractEventLoop] = {}
"""The event loop of each request that is in a protected view."""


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
        _needed[request] = loop


def release_loop(request: object) -> None:
    _needed.pop(request, None)


def _resume_stopped_loops() -> None:
    running = _needed.copy()
    for loop in set(running.values()):
        if not loop.is_running() and not loop.is_closed():
            loop.run_until_complete(_wait_for([request for request in running if running[request] is loop]))


async def _wait_for(requests: list[object]) -> None:
    while any(request in _needed for request in requests):  # noqa: ASYNC110 - Other threads end them.
        await asyncio.sleep(0.01)
    if others := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(others, timeout=_GRACE)


# Python calls this before it closes its thread pools and waits for threads. It calls those of atexit afterwards.
with suppress(RuntimeError):  # The main thread has ended already, and another one starts Django.
    threading._register_atexit(_resume_stopped_loops)  # type: ignore[attr-defined]  # noqa: SLF001
