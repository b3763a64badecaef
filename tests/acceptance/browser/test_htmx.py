"""The form for htmx of docs/how-to/forms.md, which stays on the page with its key."""

import subprocess

import pytest
from django.conf import settings
from django.contrib.auth.models import Group, User
from django.test import Client
from selenium.webdriver import ActionChains
from selenium.webdriver.common.keys import Keys

from tests.support.processes.browser import browsing, find_program
from tests.support.processes.servers import served
from tests.support.timing.waiting import eventually


@pytest.fixture(scope="module", params=["htmx.org@2.0.11", "htmx.org@4.0.2"])
def opened(request, django_db_setup, django_db_blocker, tmp_path_factory):
    folder = tmp_path_factory.mktemp("npm")
    (folder / "package.json").write_text("{}")
    install = [find_program("npm"), "install", "--ignore-scripts", "--no-audit", request.param]
    subprocess.run(install, cwd=folder, check=True)
    environment = {
        "ROOT_URLCONF": "tests.support.sites.htmx_urls",
        "HTMX_FOLDER": str(folder / "node_modules/htmx.org"),
    }
    with (
        django_db_blocker.unblock(),
        served(environment, workers=1) as api,
        browsing(api.url, tmp_path_factory.mktemp("profile")) as opened,
    ):
        yield opened


@pytest.fixture
def browser(committed_on_server, opened):
    client = Client()
    client.force_login(User.objects.create_user("ann"))
    opened.log_in(client.cookies[settings.SESSION_COOKIE_NAME].value)
    return opened


def fill_in(browser, keys):
    browser.one("[name=name]").send_keys(keys)


def wait_for(browser, text):
    eventually(lambda: browser.one("#result").text == text, text)


def order(browser, result):
    browser.ask("result.textContent = ''")
    browser.one("button").click()
    wait_for(browser, result)


def list_orders():
    return sorted(group.name.split()[0] for group in Group.objects.all())


def test_a_customer_corrects_the_errors_beside_the_form(browser):
    browser.open("/order/")
    fill_in(browser, "tea!")
    order(browser, "tea! is wrong")
    fill_in(browser, Keys.BACKSPACE)
    order(browser, "tea is ordered")
    assert list_orders() == ["tea"]


@pytest.mark.parametrize("script", ["", "precognition"])
def test_a_customer_orders_after_a_field_was_validated(browser, script):
    browser.open(f"/order/?validates&{script}")
    for key, result in (("t", "t is valid"), ("!", "t! is wrong"), (Keys.BACKSPACE, "t is valid")):
        fill_in(browser, key)
        wait_for(browser, result)
    order(browser, "t is ordered")
    assert list_orders() == ["t"]


@pytest.mark.parametrize("page", ["", "dialog", "button=submit", "button=button&dialog"])
def test_a_double_click_orders_once_and_a_changed_form_orders_again(browser, page):
    browser.open(f"/order/?{page}")
    eventually(lambda: browser.ask("return document.forms[0] && (!window.dialog || window.isSettled)"), "the form")
    for keys, name in (("tea", "tea"), ("pot", "teapot")):
        fill_in(browser, keys)
        ActionChains(browser.driver).double_click(browser.one("button")).perform()
        wait_for(browser, f"{name} is ordered")
        order(browser, f"{name} is ordered")  # The server may be quicker than the second click.
    assert list_orders() == ["tea", "teapot"]


def test_a_button_that_only_checks_the_form_leaves_it_its_key(browser):
    browser.open("/order/?button=submit&checks")
    fill_in(browser, "tea")
    order(browser, "tea is ordered")
    key = browser.one("[name=_idempotency_key]").get_attribute("value")
    browser.one("#check").click()
    assert browser.one("[name=_idempotency_key]").get_attribute("value") == key
