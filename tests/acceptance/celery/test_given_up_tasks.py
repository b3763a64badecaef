"""Senders are killed, and a person finishes their tasks: with a real worker, a real broker and a real browser."""

import os
import re
import signal
import subprocess
import sys

import pytest
from django.conf import settings
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Permission, User
from django.db import connection

from django_idempotency.models import StagedTask
from tests.integration.admin.action_helpers import staff
from tests.support.payments import invoices
from tests.support.payments.card_payments import let_time_pass
from tests.support.processes.browser import browsing
from tests.support.processes.servers import served, url_of_tests
from tests.support.timing.waiting import eventually

MODULE = "tests.support.payments.deferred_invoices"
DASHBOARD = "/admin/django_idempotency/idempotencykey/dashboard/"


@pytest.fixture
def python(broker):
    def run(*arguments, **more):
        environment = {
            "DJANGO_SETTINGS_MODULE": "tests.support.sites.celery_settings",
            "DATABASE_URL": url_of_tests(),
            "IDEMPOTENCY_FAILPOINTS_ENABLED": "true",
        }
        environment = os.environ | broker.environment | environment | more
        return subprocess.run(
            [sys.executable, *arguments], env=environment, capture_output=True, text=True, check=False
        )

    return run


@pytest.fixture
def browser(committed_on_server, tmp_path):
    if connection.vendor != "postgresql":
        pytest.skip("a browser and a server need a database that both can use at once")
    client = staff("view", username="operator")
    User.objects.get().user_permissions.add(Permission.objects.get(codename="resolve_stagedtask"))
    with (
        served({"DJANGO_SETTINGS_MODULE": "tests.support.sites.admin_settings"}, workers=1) as api,
        browsing(api.url, tmp_path / "profile") as browser,
    ):
        browser.log_in(client.cookies[settings.SESSION_COOKIE_NAME].value)
        yield browser


def look_at(browser, folder, name):
    """Check the page on a laptop and on a telephone, in both languages, and keep pictures of it."""
    for language in ("de", "en"):
        browser.speak(language)
        browser.open(browser.path)
        for width in (1280, 390):
            browser.resize(width, 900)
            browser.picture(folder / f"{name}-{language}-{width}.png", height=1500)
            assert browser.ask("return document.documentElement.scrollWidth") <= width
    assert browser.barriers("#content-main") == []


def click_twice(browser):
    sending = """
        const [form, done] = arguments;
        fetch(form.action, {method: "POST", body: new FormData(form)}).then(() => done());
    """
    browser.driver.execute_async_script(sending, browser.one(".idempotency-decision"))
    browser.follow(browser.one(".idempotency-decision [type=submit]"))


def test_after_killed_senders_a_person_finishes_tasks_in_browser_and_shell_and_each_runs_once(
    start, broker, python, browser, tmp_path
):
    def manage(*arguments):
        return python("-m", "django", "idempotency", *arguments)

    def sweep_and_drain():
        let_time_pass()
        assert manage("upkeep").returncode == 0
        broker.send("tests.add", 1, task_id=(last := os.urandom(8).hex()))  # The worker has one process.
        eventually(lambda: f"{last}] succeeded" in worker.log(), "the worker has run what was sent", within=90)

    def has_run(text):
        """Do what the list advises."""
        return re.search(r"with the task id ([\w-]+)", text)[1] in worker.log()

    worker = start("worker", f"--include={MODULE}", "--concurrency=1", LOG_LEVEL="INFO")
    for order, point in enumerate(["before_sent", "after_sent"] * 2):
        code = f"import django; django.setup(); import {MODULE} as shop; shop.order_plain({order})"
        assert python("-c", code, IDEMPOTENCY_FAILPOINTS=f"{point}:kill").returncode == -signal.SIGKILL
    sweep_and_drain()
    assert [invoices.written(order) for order in range(4)] == [0, 1, 0, 1]
    assert manage("status").returncode == 3

    browser.open(DASHBOARD)
    assert browser.one("#attention").text == "4 tasks need a decision"
    look_at(browser, tmp_path, "dashboard")
    browser.follow(browser.link("Show the tasks"))
    for _ in range(2):
        oldest = browser.one(".idempotency-task").text
        assert "Order, ann" in oldest
        browser.follow(browser.link("Delete it" if has_run(oldest) else "Send again"))
        look_at(browser, tmp_path, "done" if has_run(oldest) else "send")
        browser.one("[name=reason]").send_keys("Searched the log.")
        click_twice(browser)
        assert "carried out the first time" in browser.one(".messagelist .success").text
    look_at(browser, tmp_path, "list")

    listed = re.findall(r"tests\.plain (\S+)\n.*\n.*\n(.*)", manage("resume", "--task", "--dry-run").stdout)
    assert len(listed) == 2
    for task_id, last_error in listed:
        decision = ["resume", "--task", task_id, "--reason", "Searched the log.", "--user", "operator"]
        decision += ["--done"] if has_run(last_error) else []
        assert [manage(*decision).returncode for _ in range(2)] == [0, 1]

    sweep_and_drain()
    assert [invoices.written(order) for order in range(4)] == [1, 1, 1, 1]
    assert (StagedTask.objects.count(), LogEntry.objects.count()) == (0, 4)
    assert "W073" not in manage("status").stdout
