"""A replayed page and the admin, under a Content Security Policy that allows scripts and styles only by their nonce."""

from uuid import uuid4

import pytest
from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client

from tests.support.databases.records import held

LIST = "/admin/django_idempotency/idempotencykey/"


@pytest.fixture(scope="module")
def opened(open_site):
    return open_site("tests.support.sites.csp_settings")


@pytest.fixture
def browser(committed_on_server, opened):
    client = Client()
    client.force_login(User.objects.create_superuser("ann"))
    opened.log_in(client.cookies[settings.SESSION_COOKIE_NAME].value)
    opened.complaints()
    return opened


def order(browser, path):
    browser.open(path)
    browser.follow(browser.one("button"))
    return browser.one("p").text, browser.driver.title


def test_the_script_of_a_replayed_page_runs(browser):
    path = f"/order/?key={uuid4()}"
    receipt, title = order(browser, path)
    assert title == "ran"
    assert order(browser, path) == (receipt, "ran")
    assert browser.complaints() == []


def test_a_replayed_page_stays_in_its_sandbox(browser):
    path = f"/sandboxed/?key={uuid4()}"
    receipts = set()
    for _ in range(2):
        receipts.add(order(browser, path)[0])
        (complaint,) = browser.complaints()
        assert "allow-scripts" in complaint
    assert len(receipts) == 1


def test_no_page_of_the_admin_has_a_style_sheet_or_a_script_that_is_blocked(browser):
    record = held()
    for path in ("", "dashboard/", "store/", "outbox/", "find/", f"{record.pk}/change/"):
        browser.open(LIST + path)
        assert browser.all("link[href*='django_idempotency/admin.css']"), path
        assert browser.complaints() == [], path
