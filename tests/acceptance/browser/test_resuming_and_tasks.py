"""The pages on which a person resumes keys, or looks for the customer of a given-up task."""

from uuid import UUID, uuid4

import pytest
from django.contrib.auth.models import Permission, User
from django.utils import timezone

from django_idempotency.models import IdempotencyKey, StagedTask
from django_idempotency.storage.base import NEVER
from tests.support.databases.records import held
from tests.support.databases.reviews import ids_in_review, in_review

LIST = "/admin/django_idempotency/idempotencykey/"

pytestmark = pytest.mark.parametrize("width", [1280, 390])


@pytest.fixture(autouse=True)
def _committed(browser, django_db_blocker):
    """The server sees only what is committed."""
    with django_db_blocker.unblock():
        User.objects.get(username="operator").user_permissions.add(
            Permission.objects.get(codename="change_idempotencykey")
        )
        yield


def assert_fits(browser, width, picture):
    browser.picture(picture, height=900)
    assert browser.ask("return document.documentElement.scrollWidth") <= width


def test_resume_takes_only_the_keys_that_its_page_has_shown(browser, tmp_path, width):
    system = f"bank{width}"
    shown = {in_review(system=system).pk for _ in range(4)}
    browser.resize(width, 900)
    in_review(system=system, sweep_after=None)
    browser.prefer("dark")
    browser.open(f"{LIST}resume/?system={system}")
    assert {UUID(link.get_attribute("href").split("/")[-3]) for link in browser.all("#listed a")} == shown
    assert browser.barriers("#content-main") == []
    assert_fits(browser, width, tmp_path / f"resume-{width}.png")
    later = {in_review(system=system).pk for _ in range(12)}
    browser.one("#id_reason").send_keys("The code is mended.")
    assert browser.tab().get_attribute("value") == "Resume 4 keys"
    browser.follow()
    assert "1 selected key is left out. A key that is due" in browser.one(".messagelist").text
    assert "Resumed 4 keys." in browser.one(".messagelist").text
    assert ids_in_review() & (shown | later) == later


def test_a_request_leads_to_its_given_up_task_which_names_the_caller_after_pruning(browser, tmp_path, width):
    key = held()
    task = StagedTask.objects.create(
        id=uuid4(), name="shop.tasks.send_receipt", staged_at=timezone.now(), due_at=NEVER, failures=1,
        last_error="Its sender has died.", record_id=key.pk, scope=key.scope,
    )  # fmt: skip
    browser.resize(width, 900)
    browser.open(f"{LIST}{key.pk}/change/")
    assert_fits(browser, width, tmp_path / f"request-{width}.png")
    IdempotencyKey.objects.filter(pk=key.pk).delete()
    browser.follow(browser.link(str(task)))
    assert_fits(browser, width, tmp_path / f"tasks-{width}.png")
    assert "user 5; its record is gone" in browser.one(f"#task-{task.pk} + dl").text
    assert browser.one(f"#task-{task.pk} + dl").text.count(f"{timezone.localtime(task.staged_at):%H:%M:%S}") == 1
    StagedTask.objects.filter(pk=task.pk).update(scope="company:7 shop.views.pay:POST")
    browser.open(f"{LIST}find/?customer=company:7")
    assert_fits(browser, width, tmp_path / f"customer-{width}.png")
    assert "its record is gone" in browser.one("[aria-labelledby=tasks]").text
    assert browser.barriers("#content-main") == []
