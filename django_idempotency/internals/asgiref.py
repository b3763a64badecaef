"""Undocumented names of asgiref."""

from asgiref.sync import SyncToAsync


def shield_coroutines() -> None:
    """Let what this thread awaits by ``async_to_sync()`` run to its end, even if the client of the request hangs up."""
    # asgiref cancels the tasks in this list, and has no switch for that. It sets a new one with each call in a thread.
    SyncToAsync.threadlocal.task_context = None
