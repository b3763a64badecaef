"""The dashboard while a bank is down."""

import re
from datetime import timedelta

import pytest
from django.utils import timezone

from django_idempotency.models import IdempotencyKey
from django_idempotency.storage.ages import needs_review
from tests.support.payments.incidents import leave_waiting, record_backlog

from .dashboard_helpers import PAGE

pytestmark = pytest.mark.django_db


@pytest.fixture(scope="module", autouse=True)
def outage(filled):
    IdempotencyKey.objects.filter(needs_review()).delete()
    leave_waiting(499)
    leave_waiting(9, sweep_after=timezone.now() + timedelta(hours=1))
    record_backlog(100, 300, 500, 700, 900, 1000, 900, 800, 700, 600)


def test_the_dashboard_names_the_bank_shows_the_backlog_and_leads_to_its_keys(browser):
    browser.open(PAGE)
    assert browser.one("#attention").text.startswith("508 requests are waiting for bank, the oldest for 1")
    assert re.fullmatch(r"The backlog has shrunk from \S+ to \S+ in about \d min\.", browser.one("#trend").text)
    operation, system, _cause, *figures = [cell.text for cell in browser.all("#groups tbody tr:first-child > *")]
    assert (operation, system, figures[:3], figures[-1]) == (
        "incident.pay",
        "bank",
        ["508", "499", "0"],
        "for 5 h more",
    )
    assert [bars.size["height"] > 20 for bars in browser.all("#backlog .bars")] == [True, True]
    browser.follow(browser.one("#groups tbody tr:first-child a"))
    assert "508" in browser.one(".paginator").text


@pytest.mark.parametrize(("width", "scheme", "language"), [(1280, "light", "en"), (375, "dark", "de")])
def test_an_incident_fits_the_screen_and_has_no_barriers(browser, tmp_path, width, scheme, language):
    browser.resize(width, 900)
    browser.prefer(scheme)
    browser.speak(language)
    browser.open(PAGE)
    browser.picture(tmp_path / f"incident-{scheme}.png", height=1300)
    assert browser.ask("return document.documentElement.scrollWidth") <= width
    assert browser.barriers("#content-main") == []


def test_on_a_telephone_each_number_of_the_unfinished_keys_has_its_name(browser, tmp_path):
    browser.open(PAGE)
    browser.look(tmp_path, "unfinished")
    columns = [cell.get_attribute("textContent") for cell in browser.all("#groups thead th")]
    browser.resize(390, 900)
    cells = browser.all("#groups tbody tr:first-child > *")
    labels = [browser.ask("return getComputedStyle(arguments[0], '::before').content", cell) for cell in cells]
    assert labels == [f'"{column}"' for column in columns]
    assert browser.list_hidden("#groups tbody tr > *") == []
