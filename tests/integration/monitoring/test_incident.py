"""What ``status``, the dashboard and Prometheus say while keys wait, and afterwards."""

import json
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.utils import timezone

from django_idempotency.claims.slots import take_slot
from django_idempotency.core.causes import Cause, Reason
from django_idempotency.investigation import finding
from django_idempotency.models import IdempotencyKey, OldestInFlight
from django_idempotency.monitoring import history, prometheus
from django_idempotency.monitoring.incident import group_unfinished
from django_idempotency.monitoring.trend import Trend, find_trend
from django_idempotency.operations import NotExecuted
from django_idempotency.operations.derivation import derive_key
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.signals import RequestOutcome
from django_idempotency.storage.base import NEVER
from tests.integration.management.helpers import command
from tests.support.databases import records
from tests.support.payments import outside
from tests.support.payments.incidents import leave_waiting, record_backlog

pytestmark = pytest.mark.wide

DASHBOARD = "/admin/django_idempotency/idempotencykey/dashboard/"
HOUR = timedelta(hours=1)


def read_status():
    return " ".join(command("status")[0].split())


def read_document():
    return json.loads(command("status", "--json")[0])["databases"][0]


def scrape(**labels):
    return {
        sample.name.removeprefix("django_idempotency_"): sample.value
        for family in prometheus.GaugesOfDatabases().collect()
        for sample in family.samples
        if labels.items() <= sample.labels.items()
    }


def test_status_the_dashboard_and_prometheus_name_the_bank_and_count_what_a_sweep_would_take(admin_client):
    leave_waiting(499)
    leave_waiting(9, sweep_after=timezone.now() + HOUR)
    leave_waiting(2, sweep_after=NEVER, claimed_at=timezone.now() - 3 * HOUR)
    records.claim()
    headline = "508 requests are waiting for bank, the oldest for 10 min"
    printed = read_status()
    assert printed.startswith(f"default: {headline}.")
    assert "incident.pay bank no_answer 510 499 2 3 h for 5 h more" in printed
    assert "stale 499, including 499 held" in printed
    listed, _ = command("sweep", "--dry-run", "--json")
    assert sum(str(pk) in listed for pk in IdempotencyKey.objects.values_list("pk", flat=True)) == 499
    assert headline in admin_client.get(DASHBOARD).text
    group = read_document()["unfinished"][0]
    assert (group["cause"], group["due"], group["resend_left"]) == ("no_answer", 499, pytest.approx(21_600, abs=60))
    assert scrape(operation="incident.pay", system="bank", cause="no_answer") == {
        "unfinished": 510,
        "unfinished_waiting": 508,
        "unfinished_due": 499,
        "unfinished_needs_review": 2,
        "unfinished_given_up_soon": 0,
        "unfinished_oldest_seconds": pytest.approx(10_800, abs=60),
        "unfinished_resend_seconds": pytest.approx(21_600, abs=60),
    }


def test_the_headline_does_not_blame_a_system_for_changed_code(db):
    leave_waiting(2, held_reason=Reason("renamed", Cause.CODE_CHANGED))
    outside.held()
    changed, unnamed = read_document()["headlines"]
    assert changed.startswith("2 requests are waiting for another attempt (")
    assert unnamed.startswith("1 request has been waiting for the system that tests.takes_keys calls")


def test_resending_ends_by_the_first_attempt_of_the_oldest_call(db):
    leave_waiting(1)
    late = leave_waiting(1)
    late.steps[-1]["started_at"] -= 7 * 3600 + 5
    late.save()
    assert "no_answer 2 2 0 10 min no longer" in read_status()


def test_only_a_call_in_doubt_that_may_be_sent_again_has_a_deadline(db):
    leave_waiting(1, error=NotExecuted("busy"))
    leave_waiting(1, operation="removed")
    for steps in ([], [{"what": "this"}], [{"done": False, "started_at": None}], [{"done": True, "started_at": 5}]):
        records.held(operation="incident.pay", steps=steps)
    outside.held(outside.takes_no_keys)
    assert [group.resend_left for group in group_unfinished("default")] == [None] * 4


def test_the_slots_of_sweepers_count_nowhere(admin_client):
    records.count(RequestOutcome.SWEEP, 1, endpoint="default", ago=timedelta(minutes=1))
    assert take_slot("default", 0)
    IdempotencyKey.objects.update(lease_expires_at=timezone.now() - HOUR, attempts=5)
    document = read_document()
    assert document["faults"] == document["claims"] == document["unfinished"] == []
    assert scrape()["in_flight"] == scrape()["stale"] == 0
    assert "Nothing needs you" in admin_client.get(DASHBOARD).text
    history.record_oldest("default")
    assert not OldestInFlight.objects.exists()


def test_small_groups_share_their_labels_beyond_a_limit(db, monkeypatch):
    monkeypatch.setattr(prometheus, "MOST_GROUPS", 1)
    for number in (1, 2, 4):
        leave_waiting(number, operation=f"pay{number}")
    assert scrape(operation="pay4")["unfinished"] == 4
    assert scrape(operation="(other)", cause="no_answer")["unfinished"] == 3


def test_the_name_of_an_operation_stays_text(admin_client):
    leave_waiting(1, operation="<b>\x1b[2J", steps=[])
    assert "\x1b" not in read_status()
    assert "<b>" not in admin_client.get(DASHBOARD).text


def test_a_sweep_records_how_many_keys_wait(db):
    leave_waiting(3, sweep_after=timezone.now() + HOUR)
    leave_waiting(1, sweep_after=NEVER)
    records.claim()
    records.reading(5)  # as an earlier release records it
    list(sweep("default", limit=1))
    assert list(history.read_waiting("default", since=HOUR).values()) == [3]


@pytest.mark.parametrize(
    ("before", "expected"),
    [
        ((1, 5), "has grown from 1 to 10 in"),
        ((10, 10), "is at 10, as it was"),
        ((90, 50), "has shrunk from 90 to 10 in"),
    ],
)
def test_status_says_whether_the_backlog_grows(db, before, expected):
    leave_waiting(10)
    record_backlog(*before)
    assert expected in read_status()
    assert "left" not in read_status()


def test_status_says_nothing_of_a_trend_that_is_not_known(db):
    leave_waiting(10)
    assert "backlog" not in read_status()


@pytest.mark.parametrize(
    ("readings", "expected"),
    [
        ({94: 100, 96: 700, 98: 700, 99: 600}, Trend(700, 500, minutes=4)),
        ({99: 0, 100: 600}, Trend(0, 500, minutes=1)),
        ({50: 900, 100: 600, 200: 1}, None),
    ],
)
def test_the_trend_begins_with_the_oldest_reading_of_five_minutes(readings, expected):
    assert find_trend(readings, 500, now=100.5 * 60) == expected


@pytest.mark.full
def test_status_and_sweeps_work_before_the_history_has_its_column(lab, settings, request):
    alias = lab.session()
    request.addfinalizer(lambda: call_command("migrate", "django_idempotency", database=alias, verbosity=0))
    settings.IDEMPOTENCY = {"DATABASES": (alias,)}
    call_command("migrate", "django_idempotency", "0006", database=alias, verbosity=0)
    records.stale(using=alias)
    document = read_document()
    assert (document["error"], len(document["headlines"])) == (None, 1)
    assert len(list(sweep(alias, limit=1))) == 1


def test_a_search_in_a_backlog_finds_an_open_call_at_once_and_other_steps_while_it_has_time(db, monkeypatch):
    monkeypatch.setattr(finding, "_CLAIMS_AT_ONCE", 1)
    for _ in range(3):
        leave_waiting(1)
    last = IdempotencyKey.objects.latest("id")
    assert finding.Search("default", [last.steps[-1]["key"]], deadline=0).find() == [last]
    of_phase = derive_key(last.scope, last.key, "payment")
    assert finding.Search("default", [of_phase]).find() == [last]
    hurried = finding.Search("default", [of_phase], deadline=0)
    assert (hurried.find(), hurried.is_cut_short) == ([], True)
