"""An operator filters and resumes keys: in Django's own admin, and under two popular themes."""

import os
from pathlib import Path
from uuid import uuid4

import pytest
from django.conf import settings
from django.contrib.admin.models import LogEntry
from django.db import connection
from selenium.common.exceptions import ElementClickInterceptedException

from django_idempotency.core.causes import Cause
from tests.integration.admin.action_helpers import staff
from tests.support.databases.backlogs import copy_claim
from tests.support.databases.reviews import ids_in_review, in_review
from tests.support.processes.browser import browsing
from tests.support.processes.servers import served
from tests.support.timing.waiting import eventually

LIST = "/admin/django_idempotency/idempotencykey/"


@pytest.fixture(params=["", "jazzmin", "unfold"])
def theme(request):
    return request.param


@pytest.fixture
def browser(theme, committed_on_server, tmp_path):
    if connection.vendor != "postgresql":
        pytest.skip("a browser and a server need a database that both can use at once")
    environment = {"DJANGO_SETTINGS_MODULE": "tests.support.sites.theme_settings", "ADMIN_THEME": theme}
    with served(environment, workers=1) as api, browsing(api.url, tmp_path) as browser:
        browser.log_in(staff("view", "change", "release").cookies[settings.SESSION_COOKIE_NAME].value)
        yield browser


def keep_picture(browser, theme, page):
    """Save the window in the folder that ``THEME_SCREENSHOTS`` names."""
    if folder := os.environ.get("THEME_SCREENSHOTS"):
        browser.driver.save_screenshot(Path(folder) / f"{theme or 'django'}-{page}.png")


def find_shown(browser, selector):
    eventually(browser.one(selector).is_displayed, selector)
    return browser.one(selector)


def click_when_reachable(browser, selector):
    """A theme may scroll or slide the element into place. Until then, the driver refuses the click."""

    def try_to_click():
        try:
            find_shown(browser, selector).click()
        except ElementClickInterceptedException:
            return False
        return True

    eventually(try_to_click, f"a click on {selector}")


def choose(browser, select, value):
    """Choose an option. Jazzmin puts a widget of its own behind each select."""
    widgets = browser.all(f"{select} + .ts-wrapper")
    if widgets:
        # During a smooth scroll, a click can hit the neighbour of an option.
        browser.ask("for (const each of document.querySelectorAll('*')) each.style.scrollBehavior = 'auto'")
        widgets[0].click()
        eventually(lambda: browser.all(f".option[data-value={value}]"), "the options")
        click_when_reachable(browser, f".option[data-value={value}]")
    else:
        browser.one(f"{select} [value={value}]").click()


def filter_by(browser, theme, name, value):
    if theme == "jazzmin":
        choose(browser, f"select[data-name={name}]", value)
        browser.follow(browser.one("#changelist-search button"))
        return
    if theme == "unfold":
        browser.link("Filters").click()
    browser.follow(find_shown(browser, f"#changelist-filter a[href*='{name}={value}']"))


def find_button(browser, selector):
    button = find_shown(browser, selector)
    assert button.value_of_css_property("background-color") != "rgba(0, 0, 0, 0)", "it looks like plain text"
    return button


def test_an_operator_filters_200_keys_and_resumes_them_with_one_reason(browser, theme):
    other = in_review("shop.refund", "post", Cause.CANNOT_RESEND)
    copy_claim("default", in_review().pk, uuid4(), 199)
    browser.open(LIST)
    filter_by(browser, theme, "state", "needs_review")
    filter_by(browser, theme, "cause", "code_changed")
    cells = [browser.one(f"td.field-{name}").text for name in ("operation_now", "system_now", "cause_now")]
    assert cells == ["shop.pay", "bank", "code has changed"]

    browser.one("#action-toggle").click()
    browser.link("Select all 200").click()
    choose(browser, "select[name=action]", "resume_selected")
    keep_picture(browser, theme, "list")
    browser.follow(find_button(browser, "button[name=index]"))
    browser.one("#id_reason").send_keys("The step has its old name again.")
    keep_picture(browser, theme, "confirmation")
    browser.follow(find_button(browser, "[value='Resume 200 keys']"))
    assert "Resumed 200 keys." in browser.ask("return document.body.innerText")
    assert (ids_in_review(), LogEntry.objects.count()) == ({other.pk}, 200)

    browser.follow(find_shown(browser, ".idempotency-tool a"))
    keep_picture(browser, theme, "dashboard")
    browser.follow(find_button(browser, ".undecided a.button"))
    keep_picture(browser, theme, "key")
    browser.follow(find_button(browser, "a.idempotency-risky"))
    keep_picture(browser, theme, "decision")
    find_button(browser, "input.idempotency-risky")
    assert browser.hosts() == {browser.server.removeprefix("http://")}
