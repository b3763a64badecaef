"""The filters of the list of keys, and the action that resumes what they select."""

from datetime import timedelta
from unittest.mock import Mock, patch
from uuid import UUID

import pytest
from django.contrib import admin
from django.contrib.admin.models import LogEntry
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext

from django_idempotency.admin import key_admin, resume_pages
from django_idempotency.core.causes import Cause
from django_idempotency.models import IdempotencyKey
from django_idempotency.recovery import resuming
from django_idempotency.storage.ages import SLOT_SCOPE
from django_idempotency.storage.base import NEVER
from tests.support.databases.records import claim, held, stale
from tests.support.databases.reviews import ids_in_review, in_review

from .action_helpers import staff

LIST = "/admin/django_idempotency/idempotencykey/"
RESUME = f"{LIST}resume/"
ALL = {"select_across": "1", "reason": "Fixed."}

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@pytest.fixture
def person():
    return staff("view", "change")


def ask(client, key, query="", **fields):
    return client.post(LIST + query, {"action": "resume_selected", "index": 0, "_selected_action": key.pk, **fields})


def confirm(client, page, reason="Fixed."):
    return client.post(page.context["resume_url"], dict(page.context["selection"], reason=reason), follow=True)


@pytest.mark.parametrize("query", ["?operation=shop.refund", "?system=post", "?cause=no_answer", "?older_than=1h"])
def test_select_all_resumes_what_the_filter_lists(person, query):
    other = in_review()
    key = in_review("shop.refund", "post", Cause.NO_ANSWER, age=timedelta(hours=2))
    assert list(person.get(LIST + query).context["cl"].result_list) == [key]
    page = confirm(person, ask(person, key, query, select_across="1"))
    assert page.redirect_chain == [(LIST + query, 302)]
    assert ids_in_review() == {other.pk}


def test_ticked_keys_are_resumed_only_with_a_reason_which_their_history_shows(person):
    key, other = in_review(), in_review()
    page = confirm(person, ask(person, key, select_across="0"), reason=" ")
    assert "This field is required" in page.text
    assert ids_in_review() == {key.pk, other.pk}
    assert "Resumed 1 key." in confirm(person, page, "<b>Fixed").text
    assert ids_in_review() == {other.pk}
    assert "staff: Resumed. &lt;b&gt;Fixed" in person.get(f"{LIST}{key.pk}/change/").text


def test_a_viewer_cannot_resume():
    key, viewer = in_review(), staff("view")
    assert "resume_selected" not in viewer.get(LIST).text
    assert viewer.post(RESUME, ALL).status_code == 403
    assert ids_in_review() == {key.pk}


@pytest.mark.parametrize("query", ["system=gone", "operation=%00", "cause=gone", "older_than=x", "state=sealed"])
def test_a_filter_with_an_unknown_value_resumes_nothing(person, query):
    key = in_review(system=None)
    fields = dict(person.get(RESUME).context["selection"]) | ALL
    assert person.post(f"{RESUME}?{query}", fields).status_code in (302, 400)
    assert ids_in_review() == {key.pk}


def test_an_empty_filtered_list_does_not_say_that_all_is_answered(person):
    in_review()
    assert "Every request has its answer" not in person.get(f"{LIST}?system=post").text


def test_select_all_counts_and_resumes_the_keys_beyond_the_last_page(person, monkeypatch):
    monkeypatch.setattr(key_admin, "AT_MOST", 2)
    monkeypatch.setattr(admin.site.get_model_admin(IdempotencyKey), "list_per_page", 1)
    for _ in range(3):
        in_review()
    page = person.get(LIST)
    assert "Select all 3 " in page.text
    assert page.context["cl"].paginator.num_pages == 2
    confirm(person, person.get(RESUME))
    assert ids_in_review() == set()


def test_an_action_that_runs_out_of_time_offers_to_resume_the_others(person, monkeypatch):
    monkeypatch.setattr(resuming, "CHUNK", 2)
    for _ in range(3):
        in_review()
    with patch.object(resume_pages, "MOST_SECONDS", 0):
        page = confirm(person, person.get(RESUME))
    assert "Resumed 2 keys." in page.text
    assert page.context["title"] == "Resume 1 key"
    confirm(person, page)
    assert (ids_in_review(), LogEntry.objects.count()) == (set(), 3)


def test_no_key_is_resumed_without_its_history(person, monkeypatch):
    key = in_review()
    monkeypatch.setattr(LogEntry.objects, "bulk_create", Mock(side_effect=OperationalError))
    assert "The database failed" in confirm(person, person.get(RESUME)).text
    assert ids_in_review() == {key.pk}


def test_the_list_hides_the_slots_of_sweepers_and_reads_the_keys_three_times(person):
    key = in_review()
    claim(scope=SLOT_SCOPE)
    with CaptureQueriesContext(connection) as queries:
        assert list(person.get(LIST).context["cl"].result_list) == [key]
    assert sum("idempotency_key" in query["sql"] for query in queries) == 3


def test_actions_of_the_whole_site_get_no_keys(person, monkeypatch):
    monkeypatch.setitem(admin.site._actions, "export_rows", lambda *_: None)
    in_review()
    assert "export_rows" not in person.get(LIST).text


@pytest.mark.parametrize("lacks_reason_at_first", [False, True])
def test_keys_that_come_to_need_a_decision_while_the_page_is_open_are_not_resumed(person, lacks_reason_at_first):
    for _ in range(4):
        in_review()
    page = person.get(RESUME)
    later = {in_review(age=timedelta(days=1)).pk for _ in range(12)}
    if lacks_reason_at_first:
        page = confirm(person, page, reason="")
    assert page.context["title"] == "Resume 4 keys"
    assert "Resumed 4 keys." in confirm(person, page).text
    assert ids_in_review() == later


def test_a_key_that_was_taken_over_while_the_page_is_open_is_not_resumed(person):
    key = in_review(owner_token=UUID(int=1))
    page = person.get(RESUME)
    IdempotencyKey.objects.update(owner_token=UUID(int=2))
    assert "Nothing was done" in confirm(person, page).text
    assert ids_in_review() == {key.pk}


def test_a_shown_key_that_was_taken_over_is_named_as_left(person):
    changed, _ = in_review(), in_review()
    page = person.get(RESUME)
    IdempotencyKey.objects.filter(pk=changed.pk).update(owner_token=UUID(int=changed.owner_token.int ^ 1))
    said = confirm(person, page).text
    assert ("Resumed 1 key." in said, "1 key has changed" in said, ids_in_review()) == (True, True, {changed.pk})


def test_a_form_that_names_no_keys_only_asks(person):
    key = in_review()
    assert person.post(RESUME, ALL).context["title"] == "Resume 1 key"
    assert ids_in_review() == {key.pk}


def test_more_keys_than_fit_into_the_form_are_counted_and_left(person, monkeypatch):
    monkeypatch.setattr(resume_pages, "MOST_KEYS", 2)
    newest, *_ = (in_review(age=timedelta(hours=hours)) for hours in (1, 2, 3))
    page = person.get(RESUME)
    assert (page.context["title"], "1 selected key is left out. The newest" in page.text) == ("Resume 2 keys", True)
    confirm(person, page)
    assert ids_in_review() == {newest.pk}


def test_a_tab_whose_key_is_finished_does_not_count_the_key_of_another_tab(person):
    finished, other = in_review(), in_review()
    first, second = ask(person, finished), ask(person, other)
    IdempotencyKey.objects.filter(pk=finished.pk).delete()
    for _ in range(2):  # a double click
        assert "Resumed 1 key." in confirm(person, second).text
    said = confirm(person, first).text
    assert ("Resumed 1 key." in said, "None of these keys" in said) == (False, True)


def test_a_tab_whose_key_is_finished_does_not_count_an_earlier_resuming_of_it(person):
    key = in_review()
    confirm(person, ask(person, key))
    IdempotencyKey.objects.update(sweep_after=NEVER)
    page = ask(person, key)
    IdempotencyKey.objects.all().delete()
    assert "Resumed 1 key." not in confirm(person, page).text


def test_the_page_lists_the_oldest_keys_and_counts_the_others(person, monkeypatch):
    monkeypatch.setattr(resume_pages, "MOST_LISTED", 2)
    _newest, newer, oldest = (in_review(age=timedelta(hours=hours)) for hours in (1, 2, 3))
    page = person.get(RESUME)
    assert [url for url, _text in page.context["listed"]] == [f"{LIST}{key.pk}/change/" for key in (oldest, newer)]
    assert "and 1 newer key" in page.text


def test_the_page_and_its_message_explain_the_keys_that_are_left_out_also_after_a_double_click(person):
    in_review(), claim(), stale(), stale(), held(mode="at_most_once")
    page = confirm(person, person.get(RESUME), reason="")
    reasons = (
        "2 selected keys are left out. A key that is due",
        "is left out. An interrupted",
        "is left out. A key on",
    )
    for said in (page.text, confirm(person, page).text, confirm(person, page).text):
        assert ([each in said for each in reasons], said.count(" left out.")) == ([True] * 3, 3)
    assert "Resumed 1 key." in said
