"""A client keeps its key and changes the request, as with a new card token, before the first request has ended."""

import pickle
from threading import Thread

import pytest
from django.db import connections
from django.utils import translation

from django_idempotency import KeyReused
from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.functions import once
from tests.acceptance.scenarios.phased_helpers import payment, put_up, three_lines
from tests.acceptance.scenarios.shared_checks import CHANGED, assert_advises_no_new_key_until_the_payment_has_ended
from tests.acceptance.scenarios.ways import every_framework, function

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("own_registry", "committed")]


@every_framework
def test_a_changed_retry_of_a_held_payment_is_advised_no_new_key(site, way, pay, outside):
    assert_advises_no_new_key_until_the_payment_has_ended(site, way, pay, outside)


@pytest.mark.parametrize(("language", "title"), [("en", "still being processed"), ("de", "wird noch verarbeitet")])
def test_a_changed_form_of_a_held_payment_is_not_told_to_open_its_page_anew(site, pay, outside, language, title):
    outside.answers = [TimeoutError()]
    put_up(site, function, three_lines(pay))
    site.send()
    with translation.override(language):
        refused = site.send(body=CHANGED, headers={"Accept": "text/html", "Accept-Language": language})
    assert refused.status_code == 422
    assert title in refused.text
    assert "anew" not in refused.text
    assert "new key" not in refused.text


def test_a_changed_retry_of_a_payment_that_is_still_running_is_advised_no_new_key(site, outside):
    refusals = []

    def retry_meanwhile():
        try:
            refusals.append(site.send(body=CHANGED))
        finally:
            connections.close_all()

    def send(_key):
        retry = Thread(target=retry_meanwhile)
        retry.start()
        retry.join()

    outside.send = send
    put_up(site, function, three_lines(payment(outside)))
    assert site.send().status_code == 201
    (refused,) = refusals
    assert (refused.status_code, refused.json()["unfinished"]) == (422, True)


def test_a_function_with_other_arguments_says_that_the_first_call_is_unfinished(pay, outside):
    outside.answers = [TimeoutError()]
    protected = once(key=lambda **_: "order 7")(pay)
    with pytest.raises(OutcomeUnknown):
        protected(amount=1)
    with pytest.raises(KeyReused, match="unfinished") as raised:
        protected(amount=2)
    assert type(raised.value) is KeyReused
    assert pickle.loads(pickle.dumps(raised.value)).is_unfinished
