"""At a double click, the browser drops the first response, and the cookie with the view's messages."""

from copy import deepcopy

import pytest
from django.contrib import messages
from django.contrib.auth.models import Group, User
from django.http import HttpResponse
from django.shortcuts import redirect
from django.test import Client
from django.urls import path
from django.utils.safestring import SafeData, mark_safe
from django.utils.translation import gettext_lazy

from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from tests.acceptance.scenarios.site import REPLAYED
from tests.support.databases import claim_paths
from tests.support.sites.form_urls import shop as admin_site

from .pages import FIRST_KEY, let_seconds_pass

pytestmark = pytest.mark.usefixtures("committed")
wide = pytest.mark.wide

IN_SESSION = "django.contrib.messages.storage.session.SessionStorage"


class Browser:
    def __init__(self, site):
        self.client = site.client("ann")

    def click(self, to="/things/", client=None, **fields):
        return (client or self.client).post(to, {"_idempotency_key": FIRST_KEY, **fields})

    def click_twice(self, to="/things/", **fields):
        dropped = Client()
        dropped.cookies = deepcopy(self.client.cookies)
        self.click(to, dropped, **fields)
        assert REPLAYED in self.click(to, **fields)

    def read_messages(self):
        return self.client.get("/next/").shown

    def read_texts(self):
        return [message.message for message in self.read_messages()]


def next_page(request):
    response = HttpResponse()
    response.shown = list(messages.get_messages(request))
    return response


@pytest.fixture
def browser(site):
    site.urlpatterns.append(path("next/", next_page))
    return Browser(site)


@pytest.fixture
def add(site):
    def add(act, **policy):
        @idempotent_view(key=from_form, endpoint="order", **policy)
        def view(request):
            act(request)
            return redirect("/next/")

        site.add(view)

    return add


def decline(request):
    messages.error(request, "Declined")


@claim_paths.on_both()
@pytest.mark.parametrize("mode", ["atomic", *(pytest.param(each, marks=wide) for each in ("leased", "at_most_once"))])
def test_a_failure_does_not_look_like_a_success_after_a_double_click(browser, add, mode):
    add(decline, mode=mode)
    browser.click_twice()
    assert browser.read_texts() == ["Declined"]


@wide
@claim_paths.on_both()
def test_the_same_click_after_back_is_told_that_this_is_the_first_result(browser, add):
    add(lambda request: messages.success(request, "Added"))
    browser.click()
    assert browser.read_texts() == ["Added"]
    let_seconds_pass(3)
    browser.click_twice()
    notice, result = browser.read_texts()
    assert ("sent before" in notice, result) == (True, "Added")


@wide
def test_a_message_keeps_its_level_its_tags_and_whether_it_is_safe(browser, add):
    def act(request):
        messages.error(request, "<b>typed</b>", extra_tags=gettext_lazy("card"))
        messages.success(request, mark_safe("<b>marked</b>"))
        messages.info(request, gettext_lazy("lazy"))

    add(act)
    browser.click_twice()
    shown = [(each.tags, isinstance(each.message, SafeData)) for each in browser.read_messages()]
    assert shown == [("card error", False), ("success", True), ("info", False)]


@wide
@pytest.mark.parametrize("is_in_session", [False, True])
def test_a_message_that_is_waiting_is_not_queued_again(browser, add, settings, is_in_session):
    if is_in_session:
        settings.MESSAGE_STORAGE = IN_SESSION
    add(decline)
    browser.click()
    let_seconds_pass(3)
    browser.click()
    assert browser.read_texts() == ["Declined"]


def remind(get_response):
    def middleware(request):
        if request.method == "POST":
            messages.info(request, "Your trial ends soon")
        return get_response(request)

    return middleware


@wide
def test_the_message_of_a_middleware_appears_once(browser, add, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.remind"]
    add(decline)
    browser.click_twice()
    assert browser.read_texts() == ["Your trial ends soon", "Declined"]


@wide
def test_a_message_that_the_page_has_shown_is_not_queued(browser, site):
    @idempotent_view(key=from_form)
    def view(request):
        decline(request)
        return HttpResponse([str(each) for each in messages.get_messages(request)])

    site.add(view)
    browser.click_twice()
    assert browser.read_texts() == []


@wide
@pytest.mark.parametrize("text", ["Ordered", "Ordered" * 500], ids=["in the session", "too large for a cookie"])
def test_a_replay_saves_no_session_that_its_view_has_changed(browser, add, settings, text):
    """It may have read the session before the first request has saved it, and would bring the cart back."""
    if text == "Ordered":
        settings.MESSAGE_STORAGE = IN_SESSION

    def order(request):
        request.session["cart"] = []
        messages.success(request, text)

    add(order)
    browser.click()
    assert browser.read_texts() == [text]
    replay = browser.click()
    assert (REPLAYED in replay, replay.wsgi_request.session.modified, browser.read_texts()) == (True, False, [])


@wide
def test_a_policy_that_stores_no_bodies_stores_no_messages(browser, add):
    add(decline, max_response_bytes=0)
    browser.click_twice()
    assert browser.read_texts() == []


@wide
def test_the_admin_has_only_its_own_message(browser, site):
    site.urlpatterns.append(path("shop/", admin_site.urls))
    User.objects.update(is_staff=True, is_superuser=True)
    browser.click_twice("/shop/auth/group/add/", name="night shift")
    (text,) = browser.read_texts()
    assert ("more than once" in text, Group.objects.count()) == (True, 1)
