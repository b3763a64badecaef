"""The pages are imported when somebody opens the first of them. So each test has a process of its own."""

import json
import os
import socket
import subprocess
import sys
from http.client import HTTPConnection

import pytest

from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

KEYS = "django_idempotency/idempotencykey"
DECISIONS = ("sweep", "succeeded", "failed", "release", "resolve")


class Project:
    def __init__(self, folder):
        self.environment = os.environ | {
            "ADMIN_PROJECT_DATABASE": str(folder / "admin.sqlite3"),
            "DJANGO_SETTINGS_MODULE": "tests.support.sites.admin_project.settings",
        }
        prepared = self.run("prepare")
        self.cookie, self.id = prepared["cookie"], prepared["id"]

    def run(self, *arguments):
        command = [sys.executable, "-m", "tests.support.sites.admin_project", *arguments]
        return json.loads(subprocess.check_output(command, cwd=ROOT, env=self.environment, timeout=120))

    def pages(self, site):
        pages = ("", "dashboard/", "store/", "outbox/", "find/?key=unknown", f"{self.id}/change/", f"{self.id}/sweep/")
        return [f"/{site}/{KEYS}/{page}" for page in pages]


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    return Project(tmp_path_factory.mktemp("admin_project"))


def test_reverse_finds_the_pages_of_each_site_and_imports_none(project):
    pages = {name: f"{name}/" for name in ("dashboard", "store", "outbox", "resume", "find")}
    pages |= {f"{name} 7": f"7/{name}/" for name in ("change", *DECISIONS)}
    expected = {}
    for site in ("admin", "ops"):
        for name, page in pages.items():
            expected[f"{site}:django_idempotency_idempotencykey_{name}"] = f"/{site}/{KEYS}/{page}"
    found = project.run("find_addresses", *expected)
    assert found["addresses"] == list(expected.values())
    later = ("admin.dashboard", "admin.finding_pages", "investigation.finding", "checks", "operations", "outbox")
    assert [name for name in later if f"django_idempotency.{name}" in found["modules"]] == []
    of_recovery = [name for name in found["modules"] if name.startswith("django_idempotency.recovery.")]
    assert of_recovery == []


def test_each_decision_has_a_url():
    from django_idempotency.admin.decision_forms import MANUAL_DECISIONS
    from django_idempotency.admin.decision_pages import DECISION_SLUGS

    assert tuple(decision.slug for decision in MANUAL_DECISIONS) == DECISION_SLUGS


def test_threads_that_open_the_first_pages_at_once_all_get_them(project):
    opened = project.run("open_at_once", project.cookie, *project.pages("admin"))
    assert [page["status"] for page in opened.values()] == [200] * 7


def test_a_subclass_on_another_site_overrides_methods_and_attributes(project):
    opened = project.run("open_at_once", project.cookie, *project.pages("ops"))
    listing, dashboard, store, outbox, search, key, decision = opened.values()
    assert "team of payments" in listing["text"]
    assert "By cause" not in listing["text"]
    assert "By state" in listing["text"]
    assert f"/ops/{KEYS}/{project.id}/change/" in listing["text"]
    assert "team of payments" in key["text"]
    for page, name in ((dashboard, "dashboard"), (store, "store"), (outbox, "outbox"), (search, "find")):
        assert page["overridden"] == name
        assert f"Our {name}.html" in page["text"]
    assert decision["overridden"] == "sweep"


def test_manage_py_check_reports_the_warning_of_the_admin(project):
    environment = project.environment | {"ADMIN_PROJECT_ALIASES": "default other"}
    command = [sys.executable, "-m", "django", "check"]
    checked = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True)
    assert "W057) The admin shows a person only the keys in the database of their account" in checked.stderr


def test_a_worker_of_gunicorn_with_preload_serves_the_pages(project):
    pytest.importorskip("gunicorn")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "gunicorn", "--preload", "--bind", f"fd://{listener.fileno()}"]
        command.append("django.core.wsgi:get_wsgi_application()")
        server = subprocess.Popen(command, cwd=ROOT, env=project.environment, pass_fds=[listener.fileno()])
        try:
            statuses = [get_status(listener.getsockname(), page, project.cookie) for page in project.pages("admin")]
        finally:
            server.terminate()
            server.wait()
    assert statuses == [200] * 7


def get_status(address, page, cookie):
    connection = HTTPConnection(*address, timeout=60)
    try:
        connection.request("GET", page, headers={"Cookie": cookie})
        response = connection.getresponse()
        response.read()
        return response.status
    finally:
        connection.close()
