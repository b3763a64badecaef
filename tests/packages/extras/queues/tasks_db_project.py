"""The guide's task under a real worker of django-tasks-db: ``python -m MODULE DATABASE STEP...``.

DATABASE is its settings as JSON. The steps are in ``STEPS``. The invoices are rows of Django's sessions.
"""

import json
import os
import signal
import sys
from datetime import timedelta
from functools import partial
from types import ModuleType, SimpleNamespace
from uuid import uuid4

import django
import psycopg
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.db.models import F
from django.db.models.signals import post_save, pre_save
from django.utils import timezone

from tests.support.repository.tasks_guide import find_task_of_django

RECORD = "django_idempotency.IdempotencyKey"
TASK = "django_tasks_database.DBTaskResult"


def configure(database):
    settings.configure(
        SECRET_KEY="tests",
        IDEMPOTENCY={"COUNTS": False},
        INSTALLED_APPS=["django.contrib.sessions", "django_idempotency", "django_tasks_db"],
        DATABASES={"default": database},
        TASKS={"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}},
    )
    django.setup()

    package, models, tasks = (ModuleType(name) for name in ("shop", "shop.models", "shop.tasks"))
    models.Invoice = SimpleNamespace(objects=SimpleNamespace(create=create_invoice))
    tasks.__package__ = "shop"
    sys.modules.update({module.__name__: module for module in (package, models, tasks)})
    exec(find_task_of_django(), vars(tasks))


def rows_of(model):
    return django.apps.apps.get_model(model).objects.all()


def create_invoice(order, amount):
    return rows_of("sessions.Session").create(session_key=uuid4().hex, expire_date=timezone.now())


def enqueue():
    for model in ("sessions.Session", TASK):
        rows_of(model).delete()
    sys.modules["shop.tasks"].invoice.enqueue(uuid4().hex, 100)


def in_the_function(act):
    post_save.connect(lambda **_: act(), sender="sessions.Session", weak=False)


def before_storing(status, act):
    def receive(instance, **_):
        if instance.status == status:
            act()

    pre_save.connect(receive, sender=TASK, weak=False)


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def allow_connections(allowed):
    """Bring this project's database up or down. The other databases of the server are not affected."""
    name = connection.settings_dict["NAME"]
    with psycopg.connect(**connection.get_connection_params() | {"dbname": "postgres"}, autocommit=True) as server:
        server.execute(f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS {allowed}')
        if not allowed:
            server.execute(f"SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE datname = '{name}'")


def wait_two_hours():
    earlier = timedelta(hours=2)
    rows_of(TASK).update(started_at=F("started_at") - earlier)
    rows_of(TASK).filter(status="READY").update(run_after=F("run_after") - earlier)
    rows_of(RECORD).update(lease_expires_at=F("lease_expires_at") - earlier)


def find_lost():
    """Return the rows on which the guide says to alert. A worker exits if the database goes down during its task."""
    tasks = rows_of(TASK).filter(task_path="shop.tasks.invoice")
    long_ago = timezone.now() - timedelta(hours=1)  # longer than the slowest task takes
    abandoned = tasks.filter(status="RUNNING", started_at__lt=long_ago)
    failed = tasks.filter(status="FAILED", exception_class_path="django.db.utils.OperationalError")
    return abandoned | failed


def report():
    statuses = sorted(rows_of(TASK).values_list("status", flat=True))
    print(json.dumps({"tasks": statuses, "lost": find_lost().count(), "invoices": rows_of("sessions.Session").count()}))


STEPS = {
    "migrate": partial(call_command, "migrate", verbosity=0),
    "enqueue": enqueue,
    "kill-before-commit": partial(in_the_function, die),
    "kill-after-commit": partial(before_storing, "SUCCESSFUL", die),
    "down-in-the-function": partial(in_the_function, partial(allow_connections, False)),
    "up-for-the-error": partial(before_storing, "FAILED", partial(allow_connections, True)),
    "up": partial(allow_connections, True),
    "work": partial(call_command, "db_worker", "--batch", "--no-startup-delay", verbosity=0),
    "wait": wait_two_hours,
    "forget-records": lambda: rows_of(RECORD).delete(),
    "run-again": lambda: find_lost().update(status="READY"),
    "report": report,
}

if __name__ == "__main__":
    configure(json.loads(sys.argv[1]))
    for step in sys.argv[2:]:
        STEPS[step]()
