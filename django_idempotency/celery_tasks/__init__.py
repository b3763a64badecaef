"""What needs the extra ``celery``: a base class for the tasks of a project, and the periodic tasks of this package."""

from ..internals.celery_schedules import wrap_scheduler_setup
from .idempotent_task import IdempotentTask
from .periodic import make_partitions, prune, sweep
from .scheduling import add_jobs

__all__ = ["IdempotentTask", "make_partitions", "prune", "sweep"]

# For a beat that imports Celery after Django's setup. Otherwise, apps.py has done the same.
wrap_scheduler_setup(add_jobs)
