"""A web worker with only the mixin imports no feature, and the admin adds little to that."""

import json
import os
import shutil
import subprocess
import sys

import pytest
from django.db import connection

from tests.support.repository.releases import ROOT
from tests.support.sites import small_project

pytestmark = pytest.mark.wide

PACKAGE = "django_idempotency"
FOLDERS = ("celery_tasks", "operations", "outbox", "preconditions", "recovery", "stripe")
MODULES = ("functions.py", "outbound.py")


def run(root, database, step):
    command = [sys.executable, small_project.__file__, PACKAGE, json.dumps(database), step]
    return json.loads(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(root)}))


def test_a_copy_of_the_package_without_its_features_serves_and_replays(tmp_path):
    shutil.copytree(ROOT / PACKAGE, tmp_path / PACKAGE)
    for folder in FOLDERS:
        shutil.rmtree(tmp_path / PACKAGE / folder)
    for module in MODULES:
        (tmp_path / PACKAGE / module).unlink()
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "shop.sqlite3")}
    run(tmp_path, database, "migrate")
    assert run(tmp_path, database, "2")["answers"] == [[201, '{"id":1}']] * 2


def test_a_plain_request_and_its_retry_import_nothing_that_only_special_cases_need(tmp_path):
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "shop.sqlite3")}
    run(ROOT, database, "migrate")
    modules = run(ROOT, database, "2")["modules"]
    assert f"{PACKAGE}.claims.atomic" in modules
    ours = ("claims.leased", "drf.compact", "http.sessions.keeping", "transactions.statement_logs")
    assert not {"http_sf", "rest_framework.versioning", *(f"{PACKAGE}.{name}" for name in ours)}.intersection(modules)


def count_lines_after_a_request():
    database = {name: connection.settings_dict[name] for name in ("ENGINE", "NAME", "USER", "PASSWORD", "HOST", "PORT")}
    served = run(ROOT, database, "1")
    assert [status for status, _ in served["answers"]] == [201]
    return served["lines"]


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="each database has its own store")
@pytest.mark.django_db(transaction=True)
def test_a_worker_with_only_the_mixin_has_imported_at_most_19000_lines_after_a_request():
    assert count_lines_after_a_request() <= 19_000


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="each database has its own store")
@pytest.mark.django_db(transaction=True)
def test_a_worker_with_the_admin_and_its_urls_has_imported_at_most_23000_lines_after_a_request(monkeypatch):
    monkeypatch.setenv("WITH_ADMIN", "yes")
    assert count_lines_after_a_request() <= 23_000
