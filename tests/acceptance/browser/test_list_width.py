"""The list of keys, and the dashboard's advice, on the screen of a laptop."""

from datetime import timedelta

import pytest
from django.contrib.auth.models import Permission, User
from django.utils import timezone

from django_idempotency.core.causes import Cause
from tests.support.databases.reviews import in_review

from .dashboard_helpers import LIST, PAGE, PAY

pytestmark = pytest.mark.django_db

SCROLLBAR = 15
"""The browser of the tests hides it."""


@pytest.fixture(scope="module")
def failing(opened):
    """Keys with long texts, and an operator whose list has checkboxes too. Return a key that keeps failing."""
    User.objects.get(username="operator").user_permissions.add(Permission.objects.get(codename="change_idempotencykey"))
    for cause in Cause:
        in_review("subscriptions.renew_subscription", "payment_gateway", cause, age=timedelta(minutes=100))
    in_review(scope=f"auth.user:0b0e9c5c-8a54-4d0f-9d3e-6f1f4c7a2b11 {PAY}")
    return in_review(cause=Cause.NO_ANSWER, sweep_after=timezone.now(), sweeps=3)


@pytest.mark.parametrize("language", ["en", "de"])
def test_all_columns_of_the_list_fit_between_the_sidebar_and_the_filters(failing, browser, tmp_path, language):
    browser.resize(1280 - SCROLLBAR, 900)
    browser.speak(language)
    browser.open(LIST)
    browser.picture(tmp_path / "list.png", height=1100)
    assert browser.one("#nav-sidebar").is_displayed()
    assert browser.one("#changelist-filter").is_displayed()
    assert browser.one("#result_list").rect["width"] <= browser.one("#changelist .results").rect["width"]
    assert browser.ask("return document.documentElement.scrollWidth") <= 1280 - SCROLLBAR


def test_the_dashboard_shows_a_command_as_code_and_an_id_as_a_link(failing, browser, tmp_path):
    browser.open(PAGE)
    browser.picture(tmp_path / "dashboard.png", height=1100)
    command = browser.one(".fault code")
    assert command.text == f"manage.py idempotency show {failing.pk}"
    assert "monospace" in command.value_of_css_property("font-family")
    assert browser.barriers(".attention") == []
    browser.follow(browser.link(str(failing.pk)))
    assert browser.path == f"{LIST}{failing.pk}/change/"
