"""What operators and support see of an interrupted request, and what they can do about it."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib import admin
from django.db import connection
from django.db.migrations import Migration
from django.db.models import F
from django.urls import path, reverse

from django_idempotency.management.migration_guard import refuse_to_drop_unfinished
from django_idempotency.models import IdempotencyKey
from django_idempotency.monitoring.gauges import gauges
from django_idempotency.recovery.sweeping import sweep
from tests.acceptance.scenarios.site import Handling, effect, problem, records, rows
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.integration.admin.action_helpers import PERMISSIONS, decide, page_of, staff
from tests.integration.management.helpers import command

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]

LINE = "POST /things/shipment-7/"


def fails(call):
    raise KeyError


def send(site):
    return site.send(to="/things/shipment-7/?token=secret")


@pytest.fixture(params=["failed", "killed"])
def key(site, request):
    site.add(viewset(Handling(fails, lambda call: Reply(201, effect().memo)), {"mode": "at_most_once"}))
    site.urlpatterns.append(path("admin/", admin.site.urls))
    send(site)
    if request.param == "killed":
        IdempotencyKey.objects.update(held_reason=None, held_at=None, sweep_after=None)
    age_by(timedelta(hours=2))
    return IdempotencyKey.objects.get()


def age_by(duration):
    IdempotencyKey.objects.update(
        claimed_at=F("claimed_at") - duration, lease_expires_at=F("lease_expires_at") - duration
    )


def test_it_is_shown_and_wakes_nobody(key):
    list(sweep("default", limit=10))
    found = gauges(connection)
    assert (found.interrupted, found.in_flight, found.held, found.stale, found.needs_review) == (1, 0, 0, 0, 0)
    assert found.oldest_in_flight_seconds is None
    with_it = json.loads(command("status", "--json")[0])["databases"][0]
    assert "interrupted       1" in command("status")[0]
    refuse_to_drop_unfinished("default", [(Migration("0001_initial", "django_idempotency"), True)])
    key.delete()
    without_it = json.loads(command("status", "--json")[0])["databases"][0]
    assert (with_it["faults"], with_it["unfinished"]) == (without_it["faults"], [])


def test_the_path_is_encrypted_and_shown_only_to_those_who_may_read_bodies(key):
    assert b"shipment-7" not in bytes(key.response_body)
    assert "shipment-7" not in command("show", key.key)[0]
    shown = command("show", key.key, "--body")[0]
    assert (LINE in shown, "interrupted" in shown, "secret" in shown) == (True, True, False)
    viewer = staff("view", "resolve")
    for page in (viewer.get(page_of(key)).text, viewer.get(page_of(key, "resolve")).text):
        assert ("shipment-7" in page, "view_body_idempotencykey" in page) == (False, True)
    reader = staff("view", "view_body", "resolve", username="reader")
    assert LINE in reader.get(page_of(key)).text
    assert LINE in reader.get(page_of(key, "resolve")).text


def test_the_admin_lists_it_and_asks_for_no_decision(key):
    client = staff("view")
    listed = reverse("admin:django_idempotency_idempotencykey_changelist")
    assert page_of(key) in client.get(listed, {"state": "interrupted"}).text
    assert page_of(key) not in client.get(listed, {"state": "held"}).text
    dashboard = client.get(reverse("admin:django_idempotency_idempotencykey_dashboard"))
    assert (dashboard.context["interrupted"], dashboard.context["undecided"]) == ("1", [])


def test_a_person_records_its_answer(site, key):
    decide(staff(*PERMISSIONS), key, "resolve", status=201, body='{"label": 7}')
    assert (send(site).json(), rows()) == ({"label": 7}, 0)


def test_a_person_lets_a_retry_run_only_with_the_permission_for_a_possible_effect(site, key):
    assert decide(staff("view", "change"), key, "release").status_code == 403
    assert "--whatever-happened" in str(command("release", key.key)[1])
    decide(staff("view", "change", username="checks"), key, "sweep")
    assert problem(send(site)) == "interrupted"
    decide(staff("view", "release", username="releases"), key, "release")
    assert (send(site).status_code, rows()) == (201, 1)
    assert staff("view", username="support").get(page_of(key)).context["summary"].title == "It may have run twice"


def test_forget_removes_its_path_and_keeps_its_key(site, key):
    command("forget", "--scope", key.scope)
    assert IdempotencyKey.objects.get().response_body is None
    assert problem(send(site)) == "interrupted"


@pytest.mark.parametrize("subcommand", ["sweep", "prune"])
def test_many_end_together_with_their_retention(key, subcommand):
    fields = IdempotencyKey.objects.values().get()
    IdempotencyKey.objects.bulk_create(IdempotencyKey(**fields | {"id": uuid4()}) for _ in range(600))
    command(subcommand)
    assert records() == 601
    age_by(timedelta(hours=23))
    assert command(subcommand)[1] is None
    assert records() == 0


def test_an_unfinished_operation_names_its_path(site, outside, pay):
    outside.answers.append(TimeoutError())
    site.add(viewset(lambda call: pay(amount=1), {"mode": "phased"}))
    send(site)
    assert LINE in command("show", "a-key", "--body")[0]
