"""Undocumented names of asgiref."""

import asyncio
import os
from collections.abc import Callable
from contextvars import Context, ContextVar
lazy from concurrent.futures import Executor

from asgiref.sync import AsyncToSync, SyncToAsync, _restore_context

from ..core.threads import start_thread


def shield_coroutines() -> None:
    """Let what this thread awaits by ``async_to_sync()`` run to its end, even if the client of the request hangs up."""
    # asgiref cancels the tasks in task_context, and has no switch for that. Each sync_to_async() call sets a new list.
    SyncToAsync.threadlocal.task_context = None


def find_waiting_thread() -> Executor | None:
    """In an event loop, return the executor of the thread that waits for this code in ``async_to_sync()``."""
    return getattr(AsyncToSync.executors, "current", None)


def build_context(values: dict[ContextVar[object], object]) -> Context:
    """Return a context for this thread. In a plain copy, an ``asgiref.Local`` shows only in the thread that set it."""
    context = Context()
    context.run(_restore_context, values)  # type: ignore[arg-type]
    return context


def call_with_daemon_loop(function: Callable[..., object], *args: object) -> None:
    """Call ``function``, and let any ``async_to_sync()`` in it use an event loop in a daemon thread.

    asgiref's own loop runs in an ordinary thread, so a coroutine that hangs there would keep the process from exiting.
    """
    loop, of_thread = asyncio.new_event_loop(), SyncToAsync.threadlocal
    thread = start_thread("loop", loop.run_forever)
    of_thread.main_event_loop, of_thread.main_event_loop_pid = loop, os.getpid()
    try:
        function(*args)
    finally:
        of_thread.main_event_loop = None
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
