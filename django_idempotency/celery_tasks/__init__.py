"""What needs the extra ``celery``: a base class for the tasks of a project, and the periodic tasks of this package."""

from celery.signals import beat_init

from .idempotent_task import IdempotentTask
from .periodic import make_partitions, prune, sweep
from .scheduling import add_jobs

__all__ = ["IdempotentTask", "make_partitions", "prune", "sweep"]

# For a beat that imports Celery after Django's setup. Otherwise, apps.py has connected it under the same id.
beat_init.connect(add_jobs, dispatch_uid="django_idempotency.add_jobs")
