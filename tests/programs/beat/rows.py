"""Which rows a real beat with the scheduler of django-celery-beat makes, keeps and removes."""

from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.processes.beats import JOBS, read_messages, run_beat, run_python, write_project

PARTITIONS, PRUNE, SWEEP = JOBS


def deploy(folder, settings=""):
    settings = f"INSTALLED_APPS += ['django_celery_beat']\n{settings}"
    write_project(folder, settings=settings, scheduler="django_celery_beat.schedulers:DatabaseScheduler")


def change_rows(folder, code):
    start = "import django; django.setup(); from django_celery_beat.models import *; rows = PeriodicTask.objects"
    run_python(folder, "-c", f"{start}\n{code}")


def add_row(folder, task, **fields):
    every = "IntervalSchedule.objects.create(every=5, period='minutes')"
    change_rows(folder, f"rows.create(name={task!r}, task={task!r}, interval={every}, **{fields!r})")


def check_rows(folder):
    deploy(folder)
    run_python(folder, "-m", "django", "migrate")
    add_row(folder, "shop.own")
    assert run_beat(folder) == [*JOBS, "shop.own"]

    # What somebody changes in the admin stays.
    change_rows(folder, f"rows.filter(task={PRUNE!r}).update(enabled=False); rows.update(queue='low')")
    assert read_messages(folder) == [(PARTITIONS, "low"), (SWEEP, "low"), ("shop.own", "low")]

    deploy(folder, "IDEMPOTENCY = {'SCHEDULE_JOBS': False}")
    assert run_beat(folder) == ["shop.own"]
    deploy(folder)
    assert run_beat(folder) == [*JOBS, "shop.own"]

    # The project's schedule takes the place of the automatic rows.
    deploy(folder, "CELERY_BEAT_SCHEDULE = beat_schedule(prune_every=None)")
    assert run_beat(folder) == [PARTITIONS, SWEEP, "shop.own"]

    # A row of the project counts as its schedule, even if it is disabled.
    deploy(folder)
    change_rows(folder, "rows.all().delete()")
    add_row(folder, SWEEP, enabled=False)
    assert run_beat(folder) == []
    change_rows(folder, "rows.update(enabled=True)")
    assert run_beat(folder) == [SWEEP]


if __name__ == "__main__":
    with TemporaryDirectory() as name:
        check_rows(Path(name))
    print("django-celery-beat has run the jobs of each schedule.")
