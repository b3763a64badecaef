"""A project with Huey, django-q2 and ``django.tasks``, which read their settings once in a process.

It queues a task in each way, and prints the warnings by the name of that way.
"""

import json
import sys
from functools import partial

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from django.http import HttpResponse
from django.test import RequestFactory


def receipt(): ...


def invoice(): ...


def configure(django_q_alias):
    apps = ["django.contrib.contenttypes", "django_idempotency", "huey.contrib.djhuey", "django_q"]
    if django.VERSION >= (6, 0):
        apps.append("django_tasks_db")
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    settings.configure(
        SECRET_KEY="tests",
        ROOT_URLCONF=type("Site", (), {"urlpatterns": []}),
        IDEMPOTENCY={"COUNTS": False},
        INSTALLED_APPS=apps,
        DATABASES={"default": {**database}, "queue": {**database}},
        HUEY={"huey_class": "huey.MemoryHuey", "immediate": False},
        Q_CLUSTER={"orm": django_q_alias, "timeout": 10},
        TASKS={
            "default": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
            "dummy": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"},
            "database": {"BACKEND": "django_tasks_db.DatabaseBackend"},
            "huey": {"BACKEND": "huey.contrib.djhuey.tasks_backend.HueyBackend"},
        },
    )
    django.setup()
    call_command("migrate", verbosity=0)
    call_command("migrate", "django_q", database="queue", verbosity=0)


def list_ways():
    from django_q.tasks import async_task
    from huey.contrib import djhuey

    huey_task = djhuey.task()(receipt)
    yield "huey", huey_task
    yield "huey on commit", djhuey.on_commit_task(name="later")(receipt)
    yield "q", partial(async_task, receipt)
    yield "q on commit", partial(transaction.on_commit, partial(async_task, receipt))
    yield "q eager", partial(async_task, receipt, sync=True)
    if django.VERSION >= (6, 0):
        from django.tasks import task

        django_task = globals()["invoice"] = task(invoice)  # as the decorator would, once Django is set up
        for backend in settings.TASKS:
            yield f"tasks {backend}", django_task.using(backend=backend).enqueue
    djhuey.HUEY.immediate = True
    yield "huey eager", huey_task
    if django.VERSION >= (6, 0):
        yield "tasks huey eager", django_task.using(backend="huey").enqueue


def collect_warnings(queue, key):
    from django_idempotency.http import idempotent_view
    from django_idempotency.notices import noticed

    warnings = []

    def listen(message, **_):
        warnings.append(message)

    @idempotent_view(scope=lambda request: "ann", endpoint="shop.pay")
    def pay(request):
        queue()
        return HttpResponse(status=201)

    noticed.connect(listen)
    assert pay(RequestFactory().post("/", headers={"Idempotency-Key": key})).status_code == 201
    noticed.disconnect(listen)
    return warnings


if __name__ == "__main__":
    configure(sys.argv[1])
    json.dump({name: collect_warnings(queue, f'"{name}"') for name, queue in list_ways()}, sys.stdout)
