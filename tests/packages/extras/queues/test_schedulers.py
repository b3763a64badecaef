"""The manual's entries for Huey and Django Q run the upkeep, and their workers tell of a task what the admin says."""

import logging
import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import dramatiq
import pytest
from dramatiq.brokers.stub import StubBroker

from tests.support.repository.recipes import find_recipe
from tests.support.timing.waiting import eventually

pytestmark = pytest.mark.thorough

SETTINGS = """
SECRET_KEY = "tests"
INSTALLED_APPS = ["django_idempotency", "huey.contrib.djhuey", "django_q", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite3"}}
DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "timeout": 20}
HUEY = {"huey_class": "huey.SqliteHuey", "filename": "huey.sqlite3", "immediate": False}
Q_CLUSTER = {"orm": "default", "workers": 1, "timeout": 30}
"""

LEAVE_EXPIRED_RECORD = """
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey

once(key=lambda: "a", name="shop.work")(lambda: 1)()
assert IdempotencyKey.objects.update(expires_at="2000-01-01T00:00Z")
"""

COUNT_RECORDS = "from django_idempotency.models import IdempotencyKey; print(IdempotencyKey.objects.count())"


class Project(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self._options = {"cwd": folder, "env": os.environ | {"DJANGO_SETTINGS_MODULE": "shop.settings"}}
        self.log = folder / "log"
        (folder / "shop").mkdir()
        (folder / "shop/settings.py").write_text(SETTINGS)
        (folder / "shop/tasks.py").write_text(find_recipe("production.md", "huey"))
        self.run("from django.core.management import call_command; call_command('migrate')")

    def run(self, code):
        code = f"import django; django.setup()\n{code}"
        return subprocess.check_output([sys.executable, "-c", code], text=True, **self._options).strip()

    def start(self, command):
        log = self.enter_context(self.log.open("w"))
        arguments = [sys.executable, "-m", "django", command]
        worker = subprocess.Popen(arguments, stdout=log, stderr=log, start_new_session=True, **self._options)
        self.enter_context(worker)
        self.callback(os.killpg, worker.pid, signal.SIGKILL)

    def wait_for_line(self, text):
        eventually(lambda: text in self.log.read_text(), f"the worker logs {text}", within=150)


@pytest.fixture
def project(tmp_path):
    with Project(tmp_path) as project:
        project.run(LEAVE_EXPIRED_RECORD)
        yield project


def test_huey_runs_the_upkeep_and_logs_the_id_of_a_task(project):
    task_id = project.run("from shop.tasks import upkeep; print(upkeep(prune=False).id)")
    project.start("run_huey")
    project.wait_for_line(task_id)
    eventually(lambda: project.log.read_text().count(" executed in ") >= 2, "the periodic task has run", within=150)
    assert project.run(COUNT_RECORDS) == "0"


def test_django_q_runs_the_upkeep_and_knows_a_task_by_fetch_and_by_its_name(project):
    project.run(find_recipe("production.md", "django_q"))
    task_id = project.run("from django_q.tasks import async_task; print(async_task('math.floor', 1.5))")
    project.start("qcluster")
    project.wait_for_line("Processed 'django_idempotency.upkeep.run_upkeep'")
    assert project.run(COUNT_RECORDS) == "0"
    assert project.run("from django_q.models import Task; print(Task.objects.count())") == "1", "it crowds none out"

    assert project.run(f"import django_q.tasks; print(django_q.tasks.fetch('{task_id}').success)") == "True"
    name = project.run(f"import django_q.humanhash; print(django_q.humanhash.humanize('{task_id}'))")
    assert (task_id in project.log.read_text(), name in project.log.read_text()) == (False, True)


def test_dramatiq_logs_a_task_that_succeeds_only_at_the_level_of_verbose(caplog):
    caplog.set_level(logging.DEBUG)
    broker = StubBroker()
    message = dramatiq.actor(lambda: None, actor_name="ship", broker=broker).send()
    worker = dramatiq.Worker(broker, worker_threads=1, worker_timeout=50)
    worker.start()
    broker.join("default")
    worker.stop()
    lines = [each for each in caplog.records if message.message_id in each.getMessage() or "ship" in each.name]
    assert {each.levelname for each in lines} == {"DEBUG"}
