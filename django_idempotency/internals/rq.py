"""What RQ and django-rq do not tell about a job or a queue."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any


def waits_for_commit(queue: Any) -> bool:
    return getattr(queue, "_commit_mode", None) == "on_db_commit"  # Older versions of django-rq never wait.


def find_bypass(queue: Any, method: Callable[..., Any]) -> Callable[..., Any]:
    """Return what acts as this method of django-rq's queue, but never waits for a COMMIT."""
    if method.__name__ == "_enqueue_or_defer":  # since django-rq 4.3, whose enqueue_call() leads there
        return queue.enqueue_now  # type: ignore[no-any-return]
    return getattr(queue, "original_enqueue_call", partial(method, queue))


def has_id(job: Any) -> bool:
    """Return ``False`` for a new job whose id is left to RQ, which makes one when it is first read."""
    return job._id is not None


def list_dependencies(job: Any) -> list[str]:
    """Return the ids of the jobs that must run before this one."""
    return list(job._dependency_ids)
