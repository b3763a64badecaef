"""Undocumented names of asgiref."""

lazy from concurrent.futures import Executor

from asgiref.sync import AsyncToSync, SyncToAsync


def shield_coroutines() -> None:
    """Let what this thread awaits by ``async_to_sync()`` run to its end, even if the client of the request hangs up."""
    # asgiref cancels the tasks in this list, and has no switch for that. It sets a new one with each call in a thread.
    SyncToAsync.threadlocal.task_context = None


def find_waiting_thread() -> Executor | None:
    """In an event loop, return the executor of the thread that waits for this code in ``async_to_sync()``."""
    return getattr(AsyncToSync.executors, "current", None)
