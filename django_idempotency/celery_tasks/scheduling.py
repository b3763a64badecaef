"""Add this package's periodic tasks, its *jobs*, to Celery beat, unless the project has scheduled one of them.

With RedBeat, an entry that exists only in Redis does not count as scheduled. With tenant-schemas-celery, each job runs
once, in the public schema, and serves all tenants.
"""

import sys
from collections.abc import Callable

from celery.beat import Scheduler
from django.utils.module_loading import import_string

from ..conf import current
from ..internals.celery_schedules import Schedule, read_schedule_of_settings, send_once
from ..schedules import beat_schedule

_PREFIX = "django_idempotency.tasks."


def add_jobs(make_scheduler: Callable[..., Scheduler]) -> Scheduler:
    """Put the jobs into ``app.conf.beat_schedule``, and return a scheduler that has read it."""
    preview = make_scheduler(lazy=True)  # It reads no schedule.
    schedule = preview.app.conf.beat_schedule
    if current().SCHEDULE_JOBS and not _pick_jobs(schedule):
        # If the project has assigned app.conf.beat_schedule, that hides the jobs in its settings.
        schedule.update(_pick_jobs(read_schedule_of_settings(preview.app)) | schedule)
    # Under names of their own, so that rows of django-celery-beat tell whether this function has made them.
    automatic = {f"{name} (automatic)": entry for name, entry in beat_schedule().items()}
    is_wanted = current().SCHEDULE_JOBS and _pick_jobs(schedule).keys() <= automatic.keys()
    if _is_instance(preview, "django_celery_beat.schedulers", "DatabaseScheduler"):
        automatic = _reconcile_rows(automatic, is_wanted=is_wanted)
    if is_wanted:
        schedule.update(automatic)
    scheduler = make_scheduler()
    if _is_instance(scheduler, "tenant_schemas_celery.scheduler", "TenantAwareSchedulerMixin"):
        # One run serves all tenants. With tenant_schemas=["public"], none is sent unless that schema has a tenant.
        send_once(scheduler, _PREFIX)
    return scheduler


def _pick_jobs(schedule: Schedule) -> Schedule:
    return {name: entry for name, entry in schedule.items() if str(dict(entry).get("task")).startswith(_PREFIX)}


def _is_instance(scheduler: object, module: str, name: str) -> bool:
    return isinstance(scheduler, getattr(sys.modules.get(module), name, ()))


def _reconcile_rows(automatic: Schedule, *, is_wanted: bool) -> Schedule:
    """Delete our rows of django-celery-beat unless they are wanted, and return the entries that it should add.

    Leave out an entry that has a row: it would overwrite an interval that somebody has changed in the admin. If the
    project has a row of its own for a job, even a disabled one, add nothing.
    """
    rows = import_string("django_celery_beat.models.PeriodicTask").objects.filter(task__startswith=_PREFIX)
    # tenant-schemas-celery appends "@" and a schema to each name.
    names = {row.pk: row.name.partition("@")[0] for row in rows.filter(one_off=False)}
    if not is_wanted:
        rows.filter(pk__in=[pk for pk, name in names.items() if name in automatic]).delete()
    if any(name not in automatic for name in names.values()):
        return {}
    return {name: entry for name, entry in automatic.items() if name not in names.values()}
