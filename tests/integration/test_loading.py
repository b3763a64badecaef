"""A project with only the mixin imports no feature, to start, to check or to serve. The admin adds little to that."""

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


SET_UP = """
import django, django.conf
django.conf.settings.configure(
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
"""

CHECK = """
from django.core.management import call_command
from tests.support.sites import small_project
small_project.start("django_idempotency", {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"})
call_command("check")
"""


def list_imported(code, folder=ROOT):
    command = [sys.executable, "-c", f"{code}\nimport sys; print(*sys.modules)"]
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    output = subprocess.check_output(command, cwd=folder, env=environment | {"PYTHONPATH": str(ROOT)}, text=True)
    return output.splitlines()[-1].split()


def select_below(modules, *parents):
    return [name for name in modules if name.startswith(tuple(f"{PACKAGE}.{each}" for each in parents))]


def test_django_is_set_up_without_the_code_of_a_claim():
    modules = list_imported(SET_UP)
    assert f"{PACKAGE}.claims.queue_calls" in modules
    assert select_below(modules, "checks", "claims.base", "storage", "transactions", *FOLDERS) == []
    assert "msgspec" not in modules


def test_the_checks_import_no_feature_that_the_project_does_not_use():
    modules = list_imported(CHECK)
    assert f"{PACKAGE}.checks.views" in modules
    # Django's search for each app's module `operations` finds ours too, which has only lazy imports.
    features = select_below(modules, "checks.databases", "functions", "outbound", *FOLDERS)
    assert features == [f"{PACKAGE}.operations"]


def test_the_checks_find_an_operation_that_only_the_module_of_an_app_declares(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/operations.py").write_text(
        "from datetime import timedelta\n"
        "from django_idempotency.operations import operation\n"
        "operation('shop.pay', call_timeout=timedelta(days=1))(lambda op: op.finish(dict))\n"
    )
    check = "from django.core import checks; assert 'django_idempotency.W040' in [m.id for m in checks.run_checks()]"
    modules = list_imported(SET_UP.replace("INSTALLED_APPS=[", "INSTALLED_APPS=['shop', ") + check, tmp_path)
    assert "shop.operations" in modules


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
