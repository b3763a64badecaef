"""Let the scheduler of django-celery-beat store our schedule and send each task, and read the messages."""

import django
from celery import Celery
from celery.schedules import crontab
from django.conf import settings
from django.core.management import call_command

from django_idempotency.schedules import CONCURRENCY_HEADER, beat_schedule

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=["django_celery_beat"],
)
django.setup()
call_command("migrate", verbosity=0)

from django_celery_beat.models import PeriodicTask  # noqa: E402
from django_celery_beat.schedulers import DatabaseScheduler  # noqa: E402

app = Celery(broker="memory://")
app.conf.beat_schedule = beat_schedule(prune_every=crontab(minute=0, hour=3), sweep_concurrency=2, queue="jobs")
scheduler = DatabaseScheduler(app)
messages = {}
with app.connection_for_read() as connection, connection.SimpleQueue("jobs") as queue:
    for name in app.conf.beat_schedule:
        scheduler.apply_async(scheduler.Entry(PeriodicTask.objects.get(name=name), app=app), advance=False)
        messages[name] = queue.get(timeout=10)

assert [int(each.properties["expiration"]) // 60_000 for each in messages.values()] == [10, 360, 360]
assert messages["idempotency-sweep"].headers[CONCURRENCY_HEADER] == 2
print("django-celery-beat has sent", *messages)
