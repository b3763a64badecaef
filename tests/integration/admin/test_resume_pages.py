"""The filters of the list of keys, and the action that resumes what they select."""

from datetime import timedelta
from unittest.mock import Mock, patch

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
from tests.support.databases.records import claim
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
    assert person.post(f"{RESUME}?{query}", ALL).status_code in (302, 400)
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
    person.post(RESUME, ALL)
    assert ids_in_review() == set()


def test_an_action_that_runs_out_of_time_offers_to_resume_the_others(person, monkeypatch):
    monkeypatch.setattr(resuming, "CHUNK", 2)
    for _ in range(3):
        in_review()
    with patch.object(resume_pages, "MOST_SECONDS", 0):
        page = person.post(RESUME, ALL)
    assert "Resumed 2 keys." in page.text
    assert page.context["title"] == "Resume 1 key"
    confirm(person, page)
    assert (ids_in_review(), LogEntry.objects.count()) == (set(), 3)


def test_no_key_is_resumed_without_its_history(person, monkeypatch):
    key = in_review()
    monkeypatch.setattr(LogEntry.objects, "bulk_create", Mock(side_effect=OperationalError))
    assert "The database failed" in person.post(RESUME, ALL).text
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
