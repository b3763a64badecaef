"""A small project whose real beat sends each job once, as if two days had passed, and then ends."""

import json
import os
import subprocess
import sys
from pathlib import Path

import django_idempotency

JOBS = [f"django_idempotency.tasks.{name}" for name in ("make_partitions", "prune", "sweep")]

BEAT = ("-m", "celery", "-A", "project", "beat", "--scheduler=project:Hurried")
WORKER_WITH_BEAT = ("-m", "celery", "-A", "project", "worker", "-B", "--pool=solo", "--scheduler=project:Hurried")

_SETTINGS = """
from django_idempotency.schedules import beat_schedule

SECRET_KEY = "beat"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"]
CELERY_BROKER_URL = "memory://"
CELERY_RESULT_EXPIRES = None
"""

_APP = """
import json
import os
from datetime import timedelta

from celery import Celery, signals
from celery.utils.imports import symbol_by_name

app = Celery()
app.config_from_object("django.conf:settings", namespace="CELERY")


@signals.before_task_publish.connect
def note_message(sender, routing_key, headers, **_):
    schema = [headers["_schema_name"]] if "_schema_name" in headers else []
    with open("sent", "a") as file:
        print(json.dumps([sender, routing_key, *schema]), file=file)


@signals.worker_ready.connect
def end_with_beat(sender, **_):
    if beat := sender.controller.beat:
        beat.join()
        os._exit(beat.exitcode)


class Hurry:
    def turn_back(self):
        for entry in self.schedule.values():
            entry.last_run_at -= timedelta(days=2)

    def tick(self):
        self.turn_back()
        for _ in range(2 * len(self.schedule)):
            super().tick()
        raise SystemExit


def __getattr__(name):
    # Only now, because the scheduler of django-celery-beat needs Django's setup.
    if name == "Hurried":
        return type(name, (Hurry, symbol_by_name(SCHEDULER)), {})
    raise AttributeError(name)
"""


def write_project(folder, *, settings="", before="", after="", scheduler="celery.beat:PersistentScheduler"):
    """``before`` and ``after`` are code that stands around the making of the Celery app."""
    (folder / "settings.py").write_text(_SETTINGS + settings)
    (folder / "project.py").write_text(f"SCHEDULER = {scheduler!r}\n{before}\n{_APP}\n{after}")


def run_python(folder, *arguments):
    environment = os.environ | {
        "DJANGO_SETTINGS_MODULE": "settings",
        "PYTHONPATH": str(Path(django_idempotency.__file__).parents[1]),
        "PYTHONDONTWRITEBYTECODE": "1",  # The files may change within a second.
    }
    environment.pop("CELERY_BROKER_URL", None)
    command = [sys.executable, *arguments]
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, timeout=120, check=False
    )
    output = done.stdout + done.stderr
    assert done.returncode == 0, output
    assert "Traceback" not in output, output  # Celery only logs the error of a receiver.
    return done.stdout


def read_messages(folder, arguments=BEAT):
    """Run beat, and return the task and the queue of each message that it sends, and its schema if it has one."""
    sent = folder / "sent"
    sent.write_text("")
    run_python(folder, *arguments)
    return sorted(tuple(json.loads(line)) for line in sent.read_text().splitlines())


def run_beat(folder, arguments=BEAT):
    return [task for task, *_ in read_messages(folder, arguments)]
