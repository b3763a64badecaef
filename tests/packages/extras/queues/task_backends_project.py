"""A shop on the backends of ``django.tasks`` that have a table, and on the backport: ``python -m MODULE FOLDER ALIAS``.

ALIAS is the database of the backends' tables. The program prints what each backend has done, as JSON.
"""

import json
import sys
from functools import partial
from uuid import uuid4

import django
from asgiref.sync import async_to_sync
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.http import HttpResponse
from django.test import RequestFactory
from django.utils import timezone

FOLDER, ALIAS = sys.argv[1:]
APPS_OF_QUEUES = ("dj_queue", "db", "steady_queue")


class Router:
    def db_for_write(self, model, **_):
        return ALIAS if model._meta.app_label in APPS_OF_QUEUES else "default"

    db_for_read = db_for_write

    def allow_migrate(self, db, app_label, **_):
        return db == (ALIAS if app_label in APPS_OF_QUEUES else "default")


settings.configure(
    SECRET_KEY="tests",
    ROOT_URLCONF=__name__,
    IDEMPOTENCY={"COUNTS": False},
    INSTALLED_APPS=["django.contrib.sessions", "django_idempotency", "dj_queue", "django_vtasks.db", "steady_queue"],
    DATABASES={
        name: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{FOLDER}/{name}"} for name in ("default", ALIAS)
    },
    DATABASE_ROUTERS=[Router()],
    TASKS={
        "default": {"BACKEND": "django_tasks.backends.immediate.ImmediateBackend"},
        "dj-queue": {"BACKEND": "dj_queue.backend.DjQueueBackend", "OPTIONS": {"database_alias": ALIAS}},
        "django-vtasks": {"BACKEND": "django_vtasks.backends.db.DatabaseTaskBackend"},
        "steady-queue": {"BACKEND": "steady_queue.backend.SteadyQueueBackend"},
    },
)
django.setup()

import django_tasks  # noqa: E402
import steady_queue  # noqa: E402
from django.tasks import task  # noqa: E402

from django_idempotency.http import idempotent_view  # noqa: E402

steady_queue.database = ALIAS
urlpatterns, runs = [], []


@task(backend="dj-queue")
def on_dj_queue(order): ...


@task(backend="django-vtasks")
def on_vtasks(order): ...


@task(backend="steady-queue")
def on_steady_queue(order): ...


@django_tasks.task
def on_backport(order):
    runs.append(order)


def count_rows(model):
    return apps.get_model(model).objects.count()


BACKENDS = {
    "dj-queue": (on_dj_queue, partial(count_rows, "dj_queue.Job")),
    "django-vtasks": (on_vtasks, partial(count_rows, "db.QueuedTask")),
    "steady-queue": (on_steady_queue, partial(count_rows, "steady_queue.Job")),
    "django-tasks": (on_backport, runs.__len__),
}


def order_twice(start, count_jobs):
    """Return the new jobs at the end of a view that answers 500 and after it, and then the same for its retry."""
    key, before, jobs = uuid4().hex, count_jobs(), []

    @idempotent_view(scope=lambda request: "ann", endpoint="shop.order")
    def view(request):
        apps.get_model("sessions.Session").objects.create(pk=key, expire_date=timezone.now())
        start()
        jobs.append(count_jobs() - before)
        return HttpResponse(status=request.status)

    for status in (500, 201):
        request = RequestFactory().post("/", headers={"Idempotency-Key": key})
        request.status = status
        try:
            assert view(request).status_code == status
        except TypeError as error:
            return repr(error)
        jobs.append(count_jobs() - before)
    return jobs


if __name__ == "__main__":
    for alias in settings.DATABASES:
        call_command("migrate", database=alias, verbosity=0)
    found = {}
    for name, (declared, count) in BACKENDS.items():
        found[f"{name} enqueue"] = order_twice(partial(declared.enqueue, 1), count)
        found[f"{name} aenqueue"] = order_twice(partial(async_to_sync(declared.aenqueue), 1), count)
    found["a UUID"] = order_twice(partial(on_vtasks.enqueue, uuid4()), BACKENDS["django-vtasks"][1])
    print(json.dumps(found))
