"""*Unsent tasks* says what to look for if a task is given up. Each queue's real worker shows that it can be found.

The same test for Celery is in ``tests/acceptance/celery``, and those for Huey, Django Q and Dramatiq are in
``test_schedulers.py``.
"""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest

from tests.support.timing.waiting import eventually

pytestmark = pytest.mark.thorough

# The tables of the queues are not in the database of the keys, so their tasks are deferred.
SETTINGS = """
class Router:
    def db_for_write(self, model, **_):
        return "default" if model._meta.app_label in ("django_idempotency", "sessions") else "queue"

    db_for_read = db_for_write

    def allow_migrate(self, db, app_label, **_):
        return (db == "default") == (app_label in ("django_idempotency", "sessions"))

SECRET_KEY = "tests"
INSTALLED_APPS = ["django.contrib.sessions", "django_idempotency", *{apps!r}]
OPTIONS = {{"transaction_mode": "IMMEDIATE", "timeout": 20}}
DATABASES = {{
    name: {{"ENGINE": "django.db.backends.sqlite3", "NAME": name, "OPTIONS": OPTIONS}} for name in ("default", "queue")
}}
DATABASE_ROUTERS = [Router()]
RQ_QUEUES = {{"default": {{"URL": {redis!r}}}}}
TASKS = {{"default": {{"BACKEND": {backend!r}, "OPTIONS": {options!r}}}}}
LOGGING = {{
    "version": 1,
    "formatters": {{"named": {{"format": "%(name)s %(levelname)s %(message)s"}}}},
    "handlers": {{"console": {{"class": "logging.StreamHandler", "formatter": "named"}}}},
    "root": {{"handlers": ["console"], "level": "INFO"}},
}}
"""

TASKS = """
from pathlib import Path
from django.tasks import task

def work():
    Path("done").touch()

@task
def ship():
    work()
"""

# The sender fails after its queue has taken the task, so the sweeper gives the task up.
GIVE_UP = """
import json
from contextlib import suppress

import django
django.setup()
from django.contrib.sessions.models import Session
from django.core.management import call_command
from django_idempotency import failpoints
from django_idempotency.functions import once
from django_idempotency.models import StagedTask
from django_idempotency.outbox.sending_staged import send_due
from shop import tasks

for alias in ("default", "queue"):
    call_command("migrate", database=alias, verbosity=0)

@once(key=lambda: "a", name="shop.order")
def order():
    Session.objects.create(expire_date="2000-01-01T00:00Z")
    {start}

failpoints.arm("after_sent:raise")
with suppress(failpoints.FailpointReached):
    order()
failpoints.arm("")
StagedTask.objects.update(due_at="2000-01-01T00:00Z")
send_due("default")
call_command("idempotency", "resume", "--task", "--dry-run", "--json")
"""


class Project(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder, self.redis = folder, f"unix://{folder}/redis"
        self._options = {"cwd": folder, "env": os.environ | {"DJANGO_SETTINGS_MODULE": "shop.settings"}}

    def give_up(self, apps, backend, options, start="tasks.ship.enqueue()"):
        """Return what a person is shown of the task."""
        (self.folder / "shop").mkdir()
        settings = SETTINGS.format(apps=apps, backend=backend, options=options, redis=self.redis)
        if "steady_queue" in apps:
            settings += "import steady_queue; steady_queue.database = 'queue'"
        (self.folder / "shop/settings.py").write_text(settings)
        (self.folder / "shop/tasks.py").write_text(TASKS)
        (task,) = json.loads(self.run(GIVE_UP.format(start=start)))["databases"][0]["tasks"]
        return task

    def run(self, code):
        return subprocess.check_output([sys.executable, "-c", code], text=True, **self._options)

    def start(self, *command):
        log = self.enter_context((self.folder / "log").open("a"))
        process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True, **self._options)
        self.enter_context(process)
        self.callback(self._kill, process)

    def _kill(self, process):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    def start_redis(self):
        self.start("redis-server", "--port", "0", "--unixsocket", f"{self.folder}/redis", "--save", "")
        eventually((self.folder / "redis").exists, "Redis has started")

    def work(self, *command):
        self.start(sys.executable, "-u", "-m", "django", *command)
        eventually((self.folder / "done").exists, "the task has run", within=150)

    def read_log(self):
        return (self.folder / "log").read_text()


@pytest.fixture
def project(tmp_path_factory):
    with Project(tmp_path_factory.mktemp("q")) as project:  # The path of a socket must be short.
        yield project


@pytest.mark.parametrize(
    ("app", "backend", "worker"),
    [
        ("django_tasks_db", "django_tasks_db.DatabaseBackend", "db_worker --no-startup-delay"),
        ("django_tasks_redis", "django_tasks_redis.RedisTaskBackend", "run_redis_tasks"),
        ("django_vtasks.db", "django_vtasks.backends.db.DatabaseTaskBackend", "runworker"),
        ("steady_queue", "steady_queue.backend.SteadyQueueBackend", "steady_queue"),
    ],
)
def test_a_backend_of_django_tasks_logs_the_name_of_a_task_and_not_our_id(project, app, backend, worker):
    options = {}
    if "redis" in app:
        project.start_redis()
        options = {"REDIS_URL": project.redis}
    task = project.give_up(list(dict.fromkeys([app.partition(".")[0], app])), backend, options)
    project.work(*worker.split())
    lines = [line for line in project.read_log().splitlines() if task["name"] in line]
    assert any(" INFO " in line for line in lines), project.read_log()
    assert (task["id"] in project.read_log(), "task id" in task["last_error"]) == (False, False)


def test_dj_queue_has_the_name_of_a_task_only_in_its_table(project):
    task = project.give_up(["dj_queue"], "dj_queue.backend.DjQueueBackend", {"database_alias": "queue"})
    project.work("dj_queue")
    read = "import django; django.setup(); from dj_queue.models import Job; print(Job.objects.get().task_path)"
    assert project.run(read).strip() == task["name"]
    assert (task["name"] in project.read_log(), task["id"] in project.read_log()) == (False, False)


def test_rq_logs_the_task_id_of_the_last_error(project):
    project.start_redis()
    start = "import django_rq; django_rq.enqueue(tasks.work)"
    task = project.give_up(["django_rq"], "django.tasks.backends.dummy.DummyBackend", {}, start)
    project.work("rqworker")
    assert re.search(r"task id ([\w-]+)", task["last_error"])[1] in project.read_log()
