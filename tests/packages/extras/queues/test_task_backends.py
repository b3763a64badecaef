"""A task of ``django.tasks`` on dj-queue, django-vtasks and steady-queue, and one of the package django-tasks."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.repository.walkthrough import REPOSITORY

pytestmark = pytest.mark.thorough

WITH_TABLE = ["dj-queue", "django-vtasks", "steady-queue"]
METHODS = pytest.mark.parametrize("method", ["enqueue", "aenqueue"])

# The jobs at the end of a view that answers 500, after its rollback, at the end of its retry, and after the COMMIT.
COMMITTED_WITH_VIEW, DEFERRED, SENT_AT_ONCE = [1, 0, 1, 1], [0, 0, 0, 1], [1, 1, 2, 2]


def run_shop(folder, alias):
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    command = [sys.executable, "-m", f"{__package__}.task_backends_project", folder, alias]
    return json.loads(subprocess.check_output(command, cwd=REPOSITORY, env=environment))


@pytest.fixture(scope="module")
def in_one_database(tmp_path_factory):
    return run_shop(tmp_path_factory.mktemp("shop"), "default")


@pytest.fixture(scope="module")
def in_two_databases(tmp_path_factory):
    return run_shop(tmp_path_factory.mktemp("shop"), "queue")


@METHODS
@pytest.mark.parametrize("backend", WITH_TABLE)
def test_a_job_in_the_database_of_the_key_commits_with_the_view(in_one_database, backend, method):
    assert in_one_database[f"{backend} {method}"] == COMMITTED_WITH_VIEW


@METHODS
@pytest.mark.parametrize("backend", [*WITH_TABLE, "django-tasks"])
def test_after_a_500_and_a_retry_there_is_one_job_outside_the_database_of_the_key(in_two_databases, backend, method):
    assert in_two_databases[f"{backend} {method}"] == DEFERRED


def test_django_vtasks_takes_a_uuid_at_the_call(in_one_database, in_two_databases):
    assert (in_one_database["a UUID"], in_two_databases["a UUID"]) == (COMMITTED_WITH_VIEW, SENT_AT_ONCE)
