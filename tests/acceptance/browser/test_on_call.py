"""Somebody on call decides about keys, resumes them and searches, also on a telephone."""

import json
import re
from datetime import timedelta

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Group, Permission, User
from django.utils import timezone

from django_idempotency.core.causes import Cause
from tests.integration.admin.action_helpers import now
from tests.support.databases.records import stored_response
from tests.support.databases.reviews import ids_in_review, in_review
from tests.support.payments.incidents import leave_waiting, record_backlog
from tests.support.payments.mistyped import book_charge
from tests.support.payments.outside import held

from .dashboard_helpers import LIST, PAGE

pytestmark = pytest.mark.django_db

LONG_OPERATION = "example_project.subscriptions.operations.renew_subscription"
DECISIONS = {
    "sweep": {},
    "succeeded": {"result": '{"id": "ch_twice"}'},
    "release": {},
    "resolve": {"status": "402", "body": "{}"},
}


@pytest.fixture(scope="module")
def keys(opened):
    """Make the operator somebody who may decide, and commit a key for each test."""
    permissions = [f"{action}_idempotencykey" for action in ("change", "release", "resolve")]
    User.objects.get(username="operator").user_permissions.add(*Permission.objects.filter(codename__in=permissions))
    User.objects.create_user("ann", first_name="Ann", last_name="Miller")
    Group.objects.create(name="ch_taken")
    for cause in [*Cause, *Cause]:
        in_review("subscriptions.renew_subscription", "payment_gateway", cause, age=timedelta(minutes=100))
    for _ in range(10):
        in_review(LONG_OPERATION, "", Cause.NO_ANSWER, sweep_after=timezone.now())
    record_backlog(100, 300, 500)
    leave_waiting(20, sweep_after=timezone.now() + timedelta(hours=1))
    answered = {"name": "charge", "kind": "call", "done": True, "declined": False}
    answered["result"] = {"id": "ch_secret", "amount": 4200}
    in_review("tests.book_charge", steps=[answered], parameters={})
    unanswered = {name: held(book_charge) for name in (*DECISIONS, "mistyped", "looked at", "refused", "previewed")}
    return {"due": leave_waiting(20), "paused": in_review(system="carrier"), **unanswered}


def fill_in(browser, **fields):
    for name, text in fields.items():
        browser.one(f"[name={name}]").clear()
        browser.one(f"[name={name}]").send_keys(text)


def pass_preview(browser):
    if buttons := browser.all(".idempotency-decision [value=Preview]"):
        browser.follow(buttons[0])


def submit(browser):
    pass_preview(browser)
    browser.follow(browser.one(".idempotency-decision [type=submit]"))
    return browser.one(".messagelist").text


def test_the_form_asks_again_for_a_result_that_violates_a_constraint(keys, browser, tmp_path):
    browser.resize(390, 900)
    browser.open(f"{LIST}{keys['mistyped'].pk}/succeeded/")
    fill_in(browser, result='{"id": "ch_taken"}', reason="Seen at the bank.")
    sentence, _, details = submit(browser).partition(". ")
    assert ("was taken back" in sentence, "Violation" in sentence) == (True, False)
    assert ("enter a corrected one" in details, "developer: UniqueViolation was raised" in details) == (True, True)
    browser.picture(tmp_path / "again.png", height=1000)
    assert browser.one("[name=result]").get_attribute("value") == '{"id": "ch_taken"}'
    assert keys["mistyped"].pk in ids_in_review()
    fill_in(browser, result='{"id": "ch_free"}')
    assert "is finished" in submit(browser)
    assert Group.objects.filter(name="ch_free").exists()


def test_an_answer_is_shown_before_it_is_stored_and_a_second_one_is_refused_in_red(keys, browser, tmp_path):
    key = keys["previewed"]
    browser.open(f"{LIST}{key.pk}/resolve/")
    fill_in(browser, status="402", body='{"amount": 2400, "note": "<b>Ann</b>"}', reason="Seen at\nthe bank.")
    pass_preview(browser)
    browser.look(tmp_path, "preview")
    shown = browser.one(".idempotency-preview").text
    assert all(
        each in shown for each in ("402 Payment Required", '"amount": 2400', "<b>Ann</b>", "attempt was declined")
    )
    assert re.search(r"gets this answer until \w+\.? \d+, \d{4}", shown)
    assert browser.barriers(".idempotency-decision") == []
    assert now(key).state == "in_flight"

    browser.follow(browser.one("[name=change]"))
    assert browser.one("[name=reason]").get_attribute("value") == "Seen at\nthe bank."
    fill_in(browser, status="201", body='{"amount": 4200}')
    pass_preview(browser)
    promised = browser.one(".idempotency-answer").text
    first_tab = browser.driver.current_window_handle
    browser.driver.switch_to.new_window("tab")
    try:
        browser.open(f"{LIST}{key.pk}/resolve/")
        fill_in(browser, status="201", body='{"amount": 4201}', reason="Seen at\nthe bank.")
        assert "The answer is recorded" in submit(browser)
        assert browser.one(".idempotency-answer").text == promised
    finally:
        browser.driver.close()
        browser.driver.switch_to.window(first_tab)

    submit(browser)
    browser.look(tmp_path, "not-saved")
    assert "was not saved" in browser.one(".messagelist .error").text
    assert not browser.all(".messagelist .success")
    assert stored_response(now(key)).body == b'{"amount":4201}'
    assert "has left its work unfinished" in browser.one(".attention").text
    assert browser.all(".attention a[href$='#correct-what-the-operation-has-saved']")


def test_a_result_is_shown_before_it_is_booked_and_its_error_is_named(keys, browser, tmp_path):
    browser.open(f"{LIST}{keys['refused'].pk}/succeeded/")
    fill_in(browser, result='{"charge": "ch_1"}', reason="Seen at the bank.")
    pass_preview(browser)
    browser.look(tmp_path, "result")
    assert json.loads(browser.one(".idempotency-preview pre").text) == {"charge": "ch_1"}
    assert browser.all(".idempotency-preview pre")[1].text == "id, amount"
    assert ("was not tried" in browser.one(".idempotency-preview").text, browser.all(".idempotency-answer")) == (
        True,
        [],
    )
    assert not LogEntry.objects.filter(object_id=str(keys["refused"].pk)).exists()
    assert "“id” is missing" in submit(browser)
    browser.look(tmp_path, "error")
    browser.open(f"{LIST}{keys['refused'].pk}/change/")
    browser.look(tmp_path, "rejected")
    history = browser.one("#content").text
    assert ("Rejected: " in history, "Recorded that" in history) == (True, False)
    assert keys["refused"].held_reason in history
    browser.open(f"{LIST}{keys['refused'].pk}/failed/")
    browser.look(tmp_path, "failed")
    assert "Leave it empty" in browser.one(".idempotency-decision").text
    fill_in(browser, reason="The bank has no charge.")
    pass_preview(browser)
    browser.look(tmp_path, "failed-preview")
    assert "Nothing is saved yet" in browser.one(".idempotency-preview").text
    assert keys["refused"].pk in ids_in_review()


def test_the_form_shows_the_shape_of_another_result_without_its_values(keys, browser):
    browser.open(f"{LIST}{keys['looked at'].pk}/succeeded/")
    assert json.loads(browser.one(".idempotency-decision pre").text) == {"id": "…", "amount": 0}
    assert "ch_secret" not in browser.driver.page_source
    assert browser.barriers(".idempotency-decision") == []


def submit_twice(browser):
    """As in a double click, the browser shows only the second response, and has dropped the first one's message."""
    sending = """
        const [form, done] = arguments;
        fetch(form.action, {method: "POST", body: new FormData(form)}).then(() => done());
    """
    pass_preview(browser)
    browser.driver.execute_async_script(sending, browser.one(".idempotency-decision"))
    return submit(browser)


@pytest.mark.parametrize("slug", DECISIONS)
def test_a_double_click_on_a_decision_says_what_was_done(keys, browser, tmp_path, slug):
    browser.open(f"{LIST}{keys[slug].pk}/{slug}/")
    fill_in(browser, **DECISIONS[slug], reason="Seen at the bank.")
    said = submit_twice(browser)
    browser.picture(tmp_path / "twice.png", height=700)
    assert LogEntry.objects.get(object_id=str(keys[slug].pk)).change_message.partition(" [")[0] in said
    assert "checksum" not in browser.one("#main").text
    assert "Nothing was done" not in said


@pytest.mark.parametrize("width", [390, 1280])
@pytest.mark.parametrize("address", [LIST, PAGE, f"{LIST}resume/"], ids=["list", "dashboard", "resume"])
def test_the_name_of_an_operation_breaks_only_between_its_words(keys, browser, tmp_path, address, width):
    browser.resize(width, 900)
    browser.open(address)
    browser.picture(tmp_path / f"names-{width}.png", height=1500)
    lines_of_words = browser.ask("""
        const texts = document.createTreeWalker(document.querySelector("#content"), NodeFilter.SHOW_TEXT), lines = [];
        while (texts.nextNode()) {
            for (const word of texts.currentNode.data.matchAll(/subscriptions?|renew|operations|gateway/gi)) {
                const range = new Range();
                range.setStart(texts.currentNode, word.index);
                range.setEnd(texts.currentNode, word.index + word[0].length);
                lines.push(range.getClientRects().length);
            }
        }
        return lines;
    """)
    assert max(lines_of_words) == 1


def test_a_double_click_on_resume_says_what_was_done(keys, browser):
    browser.open(f"{LIST}resume/?system={keys['paused'].steps[0]['system']}")
    fill_in(browser, reason="The code is mended.")
    assert "Resumed 1 key" in submit_twice(browser)


@pytest.mark.parametrize("language", ["en", "de"])
@pytest.mark.parametrize(
    "page", ["sweep", "succeeded", "failed", "release", "resolve", "change", "resume", "dashboard"]
)
def test_the_pages_of_an_incident_fit_a_telephone(keys, browser, tmp_path, page, language):
    browser.resize(390, 900)
    browser.speak(language)
    browser.open({"dashboard": PAGE, "resume": f"{LIST}resume/"}.get(page, f"{LIST}{keys['looked at'].pk}/{page}/"))
    browser.ask("document.querySelectorAll('details').forEach((each) => (each.open = true))")
    browser.picture(tmp_path / f"{page}-{language}.png", height=1500)
    assert browser.all(".idempotency-decision, .attention")
    assert browser.ask("return document.documentElement.scrollWidth") <= 390


def test_resuming_a_key_that_is_due_says_what_to_do_instead(keys, browser):
    browser.open(LIST)
    browser.ask("arguments[0].click()", browser.one(f".action-select[value='{keys['due'].pk}']"))
    browser.one("[name=action] [value=resume_selected]").click()
    browser.follow(browser.one(".actions [type=submit]"))
    said = browser.one(".messagelist").text
    assert "Check again now" in said
    assert "idempotency sweep" in said


@pytest.mark.parametrize("key", ["", "some-key"])
def test_a_search_for_a_full_name_says_what_to_enter_instead(keys, browser, key):
    browser.open(LIST)
    fill_in(browser, customer="Ann Miller", key=key)
    browser.follow(browser.one(".idempotency-finder [type=submit]"))
    assert "not by full name" in browser.one(".idempotency-answer").text
