"""Erase a caller's scope from the rows of tasks, for ``idempotency forget``. The tasks stay, and are still sent."""

from collections.abc import Iterable
from uuid import UUID

from ..models import StagedTask
from ..storage.callers import of_scope
from .staged_tasks import is_readable


def find_tasks(alias: str, scope: str) -> list[UUID]:
    """Return the ids of all tasks with this scope or caller. A sent task counts too, since it may yet be given up."""
    if not is_readable(alias):
        return []
    return list(StagedTask.objects.using(alias).filter(of_scope(scope)).values_list("pk", flat=True))


def clear_scopes(alias: str, ids: Iterable[UUID]) -> None:
    # Update one by one. With several ids, MariaDB and MySQL may scan the table, and wait for requests that stage tasks.
    for pk in ids:
        StagedTask.objects.using(alias).filter(pk=pk).update(scope=None)
