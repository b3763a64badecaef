"""Installing the app schedules its jobs. ``tests/programs/beat`` has the schedulers of other packages."""

import pytest

from tests.support.processes.beats import (
    BEAT,
    JOBS,
    WORKER_WITH_BEAT,
    read_messages,
    run_beat,
    run_python,
    write_project,
)

pytestmark = pytest.mark.wide

SWEEP = "django_idempotency.tasks.sweep"
OWN = "{'own': {'task': 'shop.own', 'schedule': 60}}"
IN_CONF = f"app.conf.beat_schedule = {OWN}"
SET_UP = "import django; django.setup()"
LATE = """
@app.on_after_finalize.connect
def add(sender, **_):
    sender.add_periodic_task(60, sender.signature({!r}))
"""


def test_a_project_without_a_schedule_gets_the_three_jobs_also_after_a_restart(tmp_path):
    write_project(tmp_path, after="app.autodiscover_tasks()")
    assert [run_beat(tmp_path), run_beat(tmp_path)] == [JOBS, JOBS]


@pytest.mark.parametrize(
    "project",
    [
        pytest.param({"after": IN_CONF}, id="conf"),
        pytest.param({"settings": f"CELERY_BEAT_SCHEDULE = {OWN}"}, id="setting"),
        pytest.param({"after": LATE.format("shop.own")}, id="add_periodic_task"),
        pytest.param({"before": SET_UP, "after": IN_CONF}, id="Django first"),
        pytest.param({"after": f"{SET_UP}\nimport django_idempotency.tasks\n{IN_CONF}"}, id="our tasks first"),
        pytest.param({"settings": "CELERY_BEAT_SCHEDULE = beat_schedule()", "after": IN_CONF}, id="two schedules"),
    ],
)
def test_the_jobs_run_once_beside_those_of_the_project(tmp_path, project):
    write_project(tmp_path, **project)
    assert run_beat(tmp_path) == [*JOBS, "shop.own"]


def test_the_jobs_are_sent_if_the_class_of_all_tasks_adds_a_keyword(tmp_path):
    with_tenant = """
import celery

class WithTenant(celery.Task):
    def apply_async(self, args=None, kwargs=None, **options):
        return super().apply_async(args, {**(kwargs or {}), "tenant": "acme"}, **options)

app.task_cls = WithTenant
"""
    write_project(tmp_path, after=with_tenant)
    assert run_beat(tmp_path) == JOBS


def test_a_worker_with_a_beat_of_its_own_sends_the_jobs(tmp_path):
    write_project(tmp_path, after=LATE.format("shop.own"))
    assert run_beat(tmp_path, WORKER_WITH_BEAT) == [*JOBS, "shop.own"]


def test_a_restart_of_beat_remembers_the_runs_of_the_jobs(tmp_path):
    report = """
@signals.beat_init.connect
def report(sender, **_):
    os.write(1, f"runs: {[entry.total_run_count for entry in sender.scheduler.schedule.values()]}".encode())
"""
    write_project(tmp_path, after=report)
    assert run_beat(tmp_path) == JOBS
    assert "runs: [1, 1, 1]" in run_python(tmp_path, *BEAT)


def test_a_beat_that_imports_celery_after_the_setup_of_django_sends_the_jobs(tmp_path):
    write_project(tmp_path, after="app.autodiscover_tasks()")
    start = f"{SET_UP}; from project import app; app.Beat(scheduler='project:Hurried').run()"
    assert run_beat(tmp_path, ["-c", start]) == JOBS


@pytest.mark.parametrize(
    "project",
    [
        pytest.param({"after": f"app.conf.beat_schedule = {OWN.replace('shop.own', SWEEP)}"}, id="conf"),
        pytest.param({"settings": f"CELERY_BEAT_SCHEDULE = {OWN.replace('shop.own', SWEEP)}"}, id="setting"),
        pytest.param({"after": LATE.format(SWEEP)}, id="add_periodic_task"),
    ],
)
def test_a_project_that_schedules_one_job_gets_no_other(tmp_path, project):
    write_project(tmp_path, **project)
    assert run_beat(tmp_path) == [SWEEP]


def test_the_options_of_the_setting_count_beside_a_schedule_in_conf(tmp_path):
    setting = "CELERY_BEAT_SCHEDULE = beat_schedule(queue='low', prune_every=None, make_partitions_every=None)"
    write_project(tmp_path, settings=setting, after=IN_CONF)
    assert read_messages(tmp_path) == [(SWEEP, "low"), ("shop.own", "celery")]


def test_a_project_that_declines_loses_the_jobs_that_the_file_of_its_beat_has(tmp_path):
    write_project(tmp_path, after=IN_CONF)
    assert run_beat(tmp_path) == [*JOBS, "shop.own"]
    write_project(tmp_path, settings="IDEMPOTENCY = {'SCHEDULE_JOBS': False}", after=IN_CONF)
    assert run_beat(tmp_path) == ["shop.own"]


def test_a_worker_knows_the_jobs_without_autodiscovery(tmp_path):
    report = """
import os

@signals.worker_ready.connect
def report(sender, **_):
    os.write(1, " ".join(["accepts:", *sender.strategies]).encode())
    os._exit(0)
"""
    write_project(tmp_path, after=report)
    printed = run_python(tmp_path, "-m", "celery", "-A", "project", "worker", "--pool=solo")
    assert set(JOBS) <= set(printed.partition("accepts:")[2].split())


def test_a_web_worker_does_not_import_celery(tmp_path):
    write_project(tmp_path)
    start = "import sys, django.core.wsgi as wsgi; wsgi.get_wsgi_application(); print('celery' in sys.modules)"
    assert run_python(tmp_path, "-c", start) == "False\n"
