"""How a worker of django-tasks-db loses the guide's task, and the guide's way to find it and to run it again."""

import json
import signal
import subprocess
import sys
from uuid import uuid4

import pytest
from django.db import connection

from tests.support.repository.walkthrough import REPOSITORY

pytest.importorskip("django.tasks", reason="django.tasks is new in 6.0")

DONE = {"tasks": ["SUCCESSFUL"], "lost": 0, "invoices": 1}


@pytest.fixture(scope="module")
def run(django_db_setup, django_db_blocker):
    """Run steps of the project in one process. It has a database of its own, which it can take down."""
    if connection.vendor != "postgresql":
        pytest.skip("The outage is made with PostgreSQL's commands.")
    name = f"test_tasks_{uuid4().hex}"
    database = {each: connection.settings_dict[each] for each in ("ENGINE", "HOST", "PORT", "USER", "PASSWORD")}
    program = [
        sys.executable,
        "-m",
        "tests.packages.extras.queues.tasks_db_project",
        json.dumps(database | {"NAME": name}),
    ]

    def run(steps, *, exits_with=0):
        process = subprocess.run(
            [*program, *steps.split()], cwd=REPOSITORY, capture_output=True, text=True, check=False
        )
        assert process.returncode == exits_with, process.stderr
        return [json.loads(line) for line in process.stdout.splitlines()]

    with django_db_blocker.unblock(), connection.cursor() as cursor:
        cursor.execute(f"CREATE DATABASE {name}")
    run("migrate")
    yield run
    with django_db_blocker.unblock(), connection.cursor() as cursor:
        cursor.execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.mark.parametrize(
    ("event", "exits_with", "invoices"),
    [
        ("kill-before-commit", -signal.SIGKILL, 0),
        ("kill-after-commit", -signal.SIGKILL, 1),
        ("down-in-the-function", 1, 0),
    ],
)
def test_a_lost_task_stays_running_until_it_is_found_and_then_makes_one_invoice(run, event, exits_with, invoices):
    run(f"enqueue {event} work", exits_with=exits_with)
    recent, later, repeated = run("up work report wait work report run-again work report")
    assert recent == {"tasks": ["RUNNING"], "lost": 0, "invoices": invoices}
    assert later == {"tasks": ["RUNNING"], "lost": 1, "invoices": invoices}
    assert repeated == DONE


def test_a_task_that_a_short_outage_has_failed_is_found_and_then_makes_one_invoice(run):
    (failed,) = run("enqueue down-in-the-function up-for-the-error work report")
    assert failed == {"tasks": ["FAILED"], "lost": 1, "invoices": 0}
    within_the_lease, later = run("run-again work report wait work report")
    assert within_the_lease == {"tasks": ["READY", "SUCCESSFUL"], "lost": 0, "invoices": 0}
    assert later == DONE | {"tasks": ["SUCCESSFUL", "SUCCESSFUL"]}


def test_a_lost_task_whose_record_is_gone_makes_a_second_invoice(run):
    run("enqueue kill-after-commit work", exits_with=-signal.SIGKILL)
    assert run("wait forget-records run-again work report") == [DONE | {"invoices": 2}]
