"""Where Celery keeps the schedule that it does not use."""

from types import SimpleNamespace

import pytest
from celery import Celery

from django_idempotency.internals.celery_schedules import read_schedule_of_settings


@pytest.mark.parametrize(("namespace", "name"), [("CELERY", "CELERY_BEAT_SCHEDULE"), (None, "beat_schedule")])
def test_both_schedules_can_be_read(namespace, name):
    with Celery(set_as_current=False, fixups=[]) as app:
        app.config_from_object(SimpleNamespace(**{name: {"setting": {}}}), namespace=namespace)
        app.conf.beat_schedule = {"assigned": {}}
        assert app.conf.beat_schedule == {"assigned": {}}  # This loads the configuration, as a beat does.
        assert read_schedule_of_settings(app) == {"setting": {}}
