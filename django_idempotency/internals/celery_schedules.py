"""An assignment to ``app.conf.beat_schedule`` hides ``CELERY_BEAT_SCHEDULE``, which Celery has no public way to show.

The app must have loaded its configuration.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from celery import Celery
from celery.beat import Scheduler, Service

from .patching import install

Schedule = dict[str, dict[str, Any]]
_get_scheduler = Service.get_scheduler


def wrap_scheduler_setup(wrapper: Callable[..., Any]) -> None:
    """Let ``wrapper`` make beat's scheduler. No signal comes after the project's imports and before that."""

    def get_scheduler(service: Service, lazy: bool = False, **options: Any) -> Scheduler:
        make = partial(_get_scheduler, service, **options)
        return make(lazy=True) if lazy else wrapper(make_scheduler=make)

    install(Service, "get_scheduler", get_scheduler)  # A second call replaces the first wrapper.


def send_once(scheduler: Scheduler, prefix: str) -> None:
    """Send the tasks whose names have this prefix as Celery's own scheduler does, and not once for each tenant."""
    plain, by_tenant = partial(Scheduler.apply_entry, scheduler), scheduler.apply_entry
    scheduler.apply_entry = lambda entry, **kw: (plain if entry.task.startswith(prefix) else by_tenant)(entry, **kw)


def read_schedule_of_settings(app: Celery) -> Schedule:
    """Return the schedule of the object that ``config_from_object()`` has named, under the app's namespace."""
    name = f"{app.conf.prefix}BEAT_SCHEDULE" if app.conf.prefix else "beat_schedule"
    for source in app.conf.maps[1:]:
        if schedule := source.get(name):
            return dict(schedule)
    return {}
