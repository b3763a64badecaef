"""What an operator is advised fits what has been observed."""

import re
from datetime import timedelta
from html import unescape
from io import StringIO

import pytest
from django.core.management import call_command
from django.urls import reverse
from django.utils import timezone

from django_idempotency.checks.registered import find_health_faults
from django_idempotency.core.causes import Cause
from django_idempotency.models import OutcomeCount
from tests.support.databases.records import claim
from tests.support.databases.reviews import ids_in_review, in_review

pytestmark = pytest.mark.wide


@pytest.fixture(autouse=True)
def counts(db, settings):
    settings.IDEMPOTENCY = {"COUNTS": True}
    OutcomeCount.objects.all().delete()


def count(outcome, endpoint="default"):
    OutcomeCount.objects.create(minute=timezone.now() - timedelta(seconds=11), endpoint=endpoint, outcome=outcome, n=7)


def read_dashboard(client):
    return client.get(reverse("admin:django_idempotency_idempotencykey_dashboard")).text


@pytest.mark.parametrize("is_sweeping", [False, True])
def test_w050_names_a_queue_and_advises_to_start_a_sweeper_only_if_none_runs(is_sweeping):
    claim(lease_expires_at=timezone.now() - timedelta(hours=1))
    if is_sweeping:
        count("sweep")
    (hint,) = [fault.hint for fault in find_health_faults("default") if fault.id.endswith("W050")]
    assert ("queue=" in hint, "idempotency upkeep" in hint) == (True, not is_sweeping)


def test_a_project_without_any_job_is_told_to_schedule_them(no_operations):
    call_command("idempotency", "status", stdout=(out := StringIO()))
    assert "Schedule the jobs" in out.getvalue()
    assert "nothing has to be done" not in out.getvalue()


def test_status_and_the_dashboard_count_the_calls_that_were_given_up(admin_client, no_operations):
    count("given_up", "shop.pay:RUN")
    assert "(give_up_after): 7." in read_dashboard(admin_client)
    count("sweep")
    call_command("idempotency", "status", stdout=(out := StringIO()))
    assert "(give_up_after): 7." in out.getvalue()
    assert "nothing has to be done" not in out.getvalue()


def test_the_dashboard_links_to_resuming_many_keys_with_one_cause(admin_client):
    for _ in range(12):
        in_review()
    other = in_review(cause=Cause.CANNOT_RESEND)
    many, _single = map(unescape, re.findall(r'href="([^"]+)">Resume these keys', read_dashboard(admin_client)))
    page = admin_client.get(many)
    assert (page.context["title"], len(ids_in_review())) == ("Resume 12 keys", 13)
    admin_client.post(page.context["resume_url"], {**dict(page.context["selection"]), "reason": "Fixed."})
    assert ids_in_review() == {other.pk}
