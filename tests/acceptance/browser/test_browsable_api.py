"""The forms of the REST framework's browsable API, where a key is required."""

import pytest
from django.conf import settings
from django.contrib.auth.models import Group, User
from django.test import Client

from django_idempotency.models import IdempotencyKey
from tests.support.processes.browser import browsing
from tests.support.processes.servers import served
from tests.support.repository.recipes import find_recipe
from tests.support.timing.waiting import eventually

from .form_helpers import closed_gate


@pytest.fixture(scope="module")
def opened(django_db_setup, django_db_blocker, tmp_path_factory):
    template = tmp_path_factory.mktemp("templates") / "rest_framework/api.html"
    template.parent.mkdir()
    template.write_text(find_recipe("views.md", "idempotency_browsable_api", language="django"))
    environment = {
        "DJANGO_SETTINGS_MODULE": "tests.support.sites.browsable_settings",
        "IDEMPOTENCY_MAX_WAIT": "30",
        "TEMPLATE_FOLDER": str(template.parents[1]),
    }
    with (
        django_db_blocker.unblock(),
        served(environment, workers=1) as api,
        browsing(api.url, tmp_path_factory.mktemp("profile")) as opened,
    ):
        yield opened


@pytest.fixture
def browser(committed_on_server, opened):
    """What a test adds is committed, and there for the server."""
    client = Client()
    client.force_login(User.objects.create_superuser("ann"))
    opened.log_in(client.cookies[settings.SESSION_COOKIE_NAME].value)
    return opened


def submit(browser, tab, field, value):
    script = """
        const form = document.querySelector(`#${arguments[0]} form`);
        form.elements[arguments[1]].value = arguments[2];
        form.querySelector("button").click();
    """
    browser.driver.execute_script(script, tab, field, value)


def wait_for(browser, text):
    script = "return document.readyState == 'complete' && document.body.innerText.includes(arguments[0])"
    eventually(lambda: browser.driver.execute_script(script, text), f"the page says {text}")


def test_each_form_sends_a_key_and_the_page_of_its_response_has_a_new_one(browser):
    browser.open("/groups/")
    for name in ("first", "second"):
        submit(browser, "post-object-form", "name", name)
        wait_for(browser, f'"{name}"')
    browser.open("/groups/")
    submit(browser, "post-generic-content-form", "_content", '{"name": "raw"}')
    wait_for(browser, "HTTP 201")
    browser.open(f"/groups/{Group.objects.get(name='raw').pk}/")
    submit(browser, "put-object-form", "name", "renamed")
    wait_for(browser, '"renamed"')
    assert sorted(Group.objects.values_list("name", flat=True)) == ["first", "renamed", "second"]


def test_a_double_click_in_the_browsable_api_creates_one_row(browser):
    browser.open("/groups/")
    with closed_gate():
        for _ in range(2):
            submit(browser, "post-object-form", "name", "once")
    wait_for(browser, "HTTP 201")
    assert (Group.objects.count(), IdempotencyKey.objects.count()) == (1, 1)


@pytest.mark.parametrize(
    ("tab", "field", "value"),
    [("post-object-form", "name", "once"), ("post-generic-content-form", "_content", '{"name": "once"}')],
)
def test_the_browsable_api_warns_of_an_interrupted_request(browser, tab, field, value):
    browser.open("/crashing/")
    # The first attempt, under the key of the page. Its response is not shown, as if it were lost.
    crashing = '$.post("", { name: "once" }).fail(({ status }) => arguments[0](status))'
    assert browser.driver.execute_async_script(crashing) == 500
    submit(browser, tab, field, value)
    wait_for(browser, "may or may not have been processed")
    assert Group.objects.count() == 1
