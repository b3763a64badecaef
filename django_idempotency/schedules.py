"""The schedule of this app's Celery tasks. Settings can use it, since it imports neither Django nor Celery."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from typing import Any

__all__ = ["beat_schedule"]

# If all workers were down, they should not catch up on every sweep that was missed. Beat and the workers may run on
# different machines, so a shorter time would depend on their clocks.
_EXPIRE_AFTER = timedelta(minutes=10)

SOFT_SHARE = 0.99
"""The soft time limit of a periodic task, as a share of its hard one."""


def beat_schedule(
    *,
    databases: Collection[str] = (),
    sweep_every: timedelta = timedelta(minutes=1),
    make_partitions_every: timedelta | None = timedelta(hours=6),
    prune_every: timedelta | None = timedelta(hours=1),
    **options: Any,
) -> dict[str, dict[str, Any]]:
    """Return entries for Celery's ``beat_schedule``.

    :param databases: aliases that get tasks of their own, so that a server that hangs does not hold up the others.
        Name all of IDEMPOTENCY["DATABASES"]. By default, each task goes through all of them.
    :param sweep_every: the time between sweeps.
    :param make_partitions_every: None if the database role of the workers may not create tables.
    :param prune_every: None if the role may not drop tables.
    :param options: options of the tasks, such as ``queue="low"``.
    """
    if isinstance(databases, str):
        raise TypeError(f"databases must be a collection of aliases, such as [{databases!r}], not a str.")
    if options.get("time_limit"):
        options.setdefault("soft_time_limit", options["time_limit"] * SOFT_SHARE)
    due = {"sweep": sweep_every, "make_partitions": make_partitions_every, "prune": prune_every}
    return {
        f"idempotency-{name}{f'-{alias}' if alias else ''}": {
            "task": f"django_idempotency.tasks.{name}",
            "schedule": every,
            "kwargs": {"database": alias},
            "options": {"expires": max(every, _EXPIRE_AFTER).total_seconds(), **options},
        }
        for name, every in due.items()
        if every is not None
        for alias in databases or (None,)
    }
