"""Add this package's periodic tasks, its *jobs*, to Celery beat, unless the project has scheduled one of them itself.

This happens when beat starts. Until then, any import may replace the project's schedule or add to it.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any

from django.utils.module_loading import import_string

from ..conf import current
from ..internals.celery_schedules import Schedule, read_assigned_schedule, read_schedule_of_settings
from ..schedules import beat_schedule

_PREFIX = "django_idempotency.tasks."


def add_jobs(sender: Any, **_: Any) -> None:
    """Receive Celery's signal ``beat_init``."""
    scheduler = sender.scheduler
    # Under names of their own, so that rows of django-celery-beat tell whether this function has made them.
    automatic = {f"{name} (automatic)": entry for name, entry in beat_schedule().items()}
    is_wanted = current().SCHEDULE_JOBS
    if is_wanted:
        hidden = _find_hidden(sender.app)
        scheduler.update_from_dict(hidden)
        is_wanted = not _has_job([*sender.app.conf.beat_schedule.values(), *hidden.values()])
    if _keeps_rows(scheduler):
        _update_rows(scheduler, automatic, is_wanted=is_wanted)
    elif is_wanted and not any(_is_job(entry.task) for entry in scheduler.schedule.values()):
        scheduler.update_from_dict(automatic)


def _find_hidden(app: Any) -> Schedule:
    """Return the entries that Celery ignores because there are two schedules, of which it uses only one.

    That happens if our jobs are in ``CELERY_BEAT_SCHEDULE``, and the project assigns ``app.conf.beat_schedule`` too.
    """
    in_settings = read_schedule_of_settings(app)
    jobs = {name: entry for name, entry in in_settings.items() if _is_job(entry["task"])}
    if not jobs:
        return {}
    in_use = app.conf.beat_schedule
    wanted = read_assigned_schedule(app)
    if not _has_job(in_use.values()):
        wanted = jobs | wanted
    return {name: entry for name, entry in wanted.items() if name not in in_use}


def _has_job(entries: Iterable[dict[str, Any]]) -> bool:
    return any(_is_job(entry["task"]) for entry in entries)


def _is_job(task: str) -> bool:
    return task.startswith(_PREFIX)


def _keeps_rows(scheduler: object) -> bool:
    schedulers = sys.modules.get("django_celery_beat.schedulers")
    return schedulers is not None and isinstance(scheduler, schedulers.DatabaseScheduler)


def _update_rows(scheduler: Any, automatic: Schedule, *, is_wanted: bool) -> None:
    """Add or delete our rows in django-celery-beat's table, where they stay when beat stops.

    A row of the project for any of the jobs, even a disabled one, keeps ours from being added. Ours are deleted once
    the project's code schedules one of the jobs, or declines them.

    This reads the table, because ``scheduler.schedule`` lacks the rows that are disabled or not due soon.
    """
    rows = import_string("django_celery_beat.models.PeriodicTask").objects.filter(task__startswith=_PREFIX)
    if not is_wanted:
        rows.filter(name__in=automatic).delete()
        return
    names = set(rows.filter(one_off=False).values_list("name", flat=True))
    if names <= automatic.keys():  # Any other name is a job that the project has scheduled itself.
        # A row that exists keeps what somebody has changed in the admin.
        scheduler.update_from_dict({name: entry for name, entry in automatic.items() if name not in names})
