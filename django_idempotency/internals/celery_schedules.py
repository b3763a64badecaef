"""Celery uses one of a project's schedules, and has no public way to show the other.

In 5.4, the setting ``CELERY_BEAT_SCHEDULE`` hides ``app.conf.beat_schedule``. In 5.7, it is the other way round.
The app must have loaded its configuration.
"""

from __future__ import annotations

from typing import Any

Schedule = dict[str, dict[str, Any]]


def read_assigned_schedule(app: Any) -> Schedule:
    """Return what the project has assigned to ``app.conf.beat_schedule``."""
    return app.conf.changes.get("beat_schedule") or {}


def read_schedule_of_settings(app: Any) -> Schedule:
    """Return the schedule of the object that ``config_from_object()`` has named, under the app's namespace."""
    name = f"{app.conf.prefix}BEAT_SCHEDULE" if app.conf.prefix else "beat_schedule"
    for source in app.conf.maps[1:]:
        if schedule := source.get(name):
            return dict(schedule)
    return {}
