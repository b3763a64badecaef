"""Remove one caller from the tasks that its requests have started. The tasks stay, and are still sent."""

from collections.abc import Iterable
from uuid import UUID

from ..models import StagedTask
from ..storage.callers import of_scope
from .staged_tasks import is_readable


def find_tasks(alias: str, scope: str) -> list[UUID]:
    """Return the ids of the tasks that name this scope or caller. Any of them may yet be given up."""
    if not is_readable(alias):
        return []
    return list(StagedTask.objects.using(alias).filter(of_scope(scope)).values_list("pk", flat=True))


def clear_scopes(alias: str, ids: Iterable[UUID]) -> None:
    # For several ids, MariaDB and MySQL may read the whole table, and wait for each request that is staging a task.
    for pk in ids:
        StagedTask.objects.using(alias).filter(pk=pk).update(scope=None)
