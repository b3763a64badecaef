"""What beat and the workers import."""

import json
import os
from datetime import timedelta

from shop.loaded import app

from django_idempotency.schedules import beat_schedule

from . import operations  # noqa: F401

_options = json.loads(os.environ["OUTAGE_SCHEDULE"])
app.conf.beat_schedule = beat_schedule(sweep_every=timedelta(seconds=_options.pop("every")), **_options)
