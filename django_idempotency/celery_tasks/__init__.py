"""What needs the extra ``celery``: a base class for the tasks of a project, and the periodic tasks of this package."""

from .idempotent_task import IdempotentTask
from .periodic import make_partitions, prune, sweep

__all__ = ["IdempotentTask", "make_partitions", "prune", "sweep"]
