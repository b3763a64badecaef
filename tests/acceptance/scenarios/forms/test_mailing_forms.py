"""On the page of a form, a mail counts as a write. The generated visits show that for ``send_mail()``."""

import logging
from contextlib import suppress

import pytest
from asgiref.sync import sync_to_async
from django import forms
from django.core import mail
from django.core.mail.backends.base import BaseEmailBackend
from django.http import HttpResponse, StreamingHttpResponse
from django.shortcuts import render
from django.utils.log import AdminEmailHandler

from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_form
from tests.acceptance.scenarios.site import assert_replays, problem, records

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

LETTER = ("Hello", "", None, ["shop@example.com"])


class OwnBackend(BaseEmailBackend):
    """It sends by an API, and so calls no other code of Django."""

    def send_messages(self, messages):
        mail.outbox.extend(messages)
        return len(messages)


class DownBackend(BaseEmailBackend):
    def send_messages(self, messages):
        raise ConnectionError


@pytest.fixture
def click(site):
    return lambda time: site.client("ann").post("/things/", {"_idempotency_key": "a", "time": time})


def thank_after(action):
    def contact(request):
        action()
        return HttpResponse("Thank you")

    return contact


async def mail_asynchronously(request):
    await sync_to_async(mail.send_mail)(*LETTER)
    return HttpResponse("Thank you")


@pytest.mark.parametrize(
    "view",
    [
        thank_after(lambda: mail.send_mass_mail([LETTER])),
        thank_after(lambda: mail.mailers.default.send_messages([mail.EmailMessage(*LETTER)])),
        thank_after(lambda: OwnBackend().send_messages([mail.EmailMessage(*LETTER)])),
        mail_asynchronously,
        lambda request: StreamingHttpResponse(str(mail.send_mail(*LETTER)) for _ in range(1)),
    ],
    ids=["send_mass_mail", "send_messages", "own backend", "async", "stream"],
)
def test_two_clicks_that_differ_in_their_time_mail_once(site, click, mode, view):
    site.add(idempotent_view(key=from_form, mode=mode, endpoint="contact")(view))
    assert click(1).status_code == 200
    assert (problem(click(2)), len(mail.outbox)) == ("key-reused", 1)


def log_error():
    logger = logging.Logger("shop")  # noqa: LOG001 - no other test must get its handler
    logger.addHandler(AdminEmailHandler())
    logger.error("The service for addresses is down.")


def fail_to_mail():
    with suppress(ConnectionError):
        DownBackend().send_messages([mail.EmailMessage(*LETTER)])


@pytest.mark.parametrize(
    ("action", "mails"),
    [(log_error, 2), (fail_to_mail, 0), (lambda: mail.send_mass_mail([]), 0)],
    ids=["log handler", "failure", "nothing to send"],
)
def test_a_page_that_has_sent_no_mail_of_its_own_gives_way(site, click, settings, action, mails):
    settings.ADMINS = ["admin@example.com"]
    site.add(idempotent_view(key=from_form, endpoint="contact")(thank_after(action)))
    assert (click(1).status_code, click(2).status_code, len(mail.outbox)) == (200, 200, mails)


def test_a_page_that_has_mailed_and_shows_errors_is_recorded_with_a_key_in_a_header_too(site, templates, mode):
    templates["invite.html"] = "{{ form.errors }}"

    def invite(request):
        form = forms.Form(request.POST)
        mail.send_mail(*LETTER)
        form.add_error(None, "One person is invited. The other one has no address.")
        return render(request, "invite.html", {"form": form})

    site.add(idempotent_view(mode=mode, endpoint="invite")(invite))
    first = site.send()
    assert_replays(site.send(), first)
    assert len(mail.outbox) == 1


def test_a_mail_does_not_record_the_refusal_of_an_api(site):
    def refuse(request):
        mail.send_mail(*LETTER)
        return HttpResponse(status=400)

    site.add(idempotent_view(endpoint="refuse")(refuse))
    assert (site.send().status_code, records()) == (400, 0)
