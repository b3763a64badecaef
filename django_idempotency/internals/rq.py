"""What RQ and django-rq do not tell about a job or a queue."""

from __future__ import annotations

from typing import Any


def waits_for_commit(queue: Any) -> bool:
    return getattr(queue, "_commit_mode", None) == "on_db_commit"  # Older versions of django-rq never wait.


def has_id(job: Any) -> bool:
    """Return ``False`` for a new job whose id is left to RQ, which makes one when it is first read."""
    return job._id is not None


def find_needed_ids(job: Any) -> set[str]:
    """Return the id of a job, and those of all jobs that must run before it."""
    return {job.id, *job._dependency_ids}.union(*map(find_needed_ids, job.fetch_dependencies()))
