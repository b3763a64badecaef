"""Tasks of other queues than Celery that start before the COMMIT."""

import json
import subprocess
import sys
from functools import cache

import pytest


@cache
def run_project(django_q_alias):
    command = [sys.executable, "-m", "tests.packages.extras.queue_project", django_q_alias]
    return json.loads(subprocess.check_output(command))


def test_a_huey_task_is_named_unless_it_waits_or_is_eager():
    warnings = run_project("default")
    [message] = warnings["huey"]
    assert "__main__.receipt is queued before the COMMIT of shop.pay:POST" in message
    assert "@on_commit_task()" in message
    assert warnings["huey on commit"] == warnings["huey eager"] == []


def test_a_django_q_task_is_named_unless_it_waits_is_eager_or_shares_the_transaction():
    warnings = run_project("queue")
    [message] = warnings["q"]
    assert "receipt is queued before the COMMIT" in message
    assert warnings["q on commit"] == warnings["q eager"] == run_project("default")["q"] == []


def test_a_django_task_is_named_only_if_its_backend_has_a_broker():
    pytest.importorskip("django.tasks", reason="django.tasks is new in 6.0")
    warnings = run_project("default")
    [message] = warnings["tasks huey"]
    assert "__main__.invoice is queued before the COMMIT" in message
    for backend in ("default", "dummy", "database", "huey eager"):
        assert warnings[f"tasks {backend}"] == []
