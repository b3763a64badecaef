"""A key whose record has expired counts as new, through every way in."""

import time
from datetime import timedelta
from itertools import chain, repeat

import pytest
from django.utils import timezone

from django_idempotency.claims import keyed_request
from django_idempotency.models import IdempotencyKey
from tests.acceptance.scenarios.site import Handling, problem, records, rows
from tests.acceptance.scenarios.table import answers
from tests.acceptance.scenarios.ways import viewset

pytestmark = pytest.mark.usefixtures("committed")


def test_it_runs_as_new_with_the_expired_record_and_without_it(site, mode):
    site.add(viewset(Handling(answers()), {"mode": mode}))
    assert site.send().status_code == 201
    IdempotencyKey.objects.update(expires_at=timezone.now())
    assert site.send().status_code == 201
    assert (rows(), records("sealed")) == (2, 1)
    IdempotencyKey.objects.all().delete()
    assert site.send().status_code == 201


def test_a_retry_that_becomes_late_while_it_waits_is_refused(site, settings, monkeypatch):
    settings.IDEMPOTENCY = {"FIRST_SENT_HEADER": "First-Sent", "RETENTION": timedelta(hours=1)}
    site.add(viewset(Handling(answers()), {"refuse_late": True}))
    headers = {"First-Sent": f"@{time.time() - 3500:.0f}"}
    assert site.send("at-once", headers=headers).status_code == 201
    clock = chain([0], repeat(200))  # at its arrival, and from then on
    monkeypatch.setattr(keyed_request, "monotonic", lambda: next(clock))
    assert problem(site.send("after-a-wait", headers=headers)) == "too-late"


@pytest.mark.wide
def test_no_request_is_late_because_a_test_has_frozen_the_clock(site, settings, monkeypatch):
    """freezegun lets monotonic() count from 1970."""
    settings.IDEMPOTENCY = {"FIRST_SENT_HEADER": "First-Sent"}
    site.add(viewset(Handling(answers()), {"refuse_late": True}))
    monkeypatch.setattr(keyed_request, "monotonic", time.time)
    assert site.send(headers={"First-Sent": f"@{time.time():.0f}"}).status_code == 201


def test_a_longer_retention_lets_a_retry_run_that_was_refused_as_late(site, settings):
    """The guide to late keys warns of this."""
    first_sent = {"First-Sent": f"@{time.time() - 7200:.0f}"}
    site.add(viewset(Handling(answers()), {"refuse_late": True}))
    settings.IDEMPOTENCY = {"FIRST_SENT_HEADER": "First-Sent", "RETENTION": timedelta(hours=1)}
    assert problem(site.send(headers=first_sent)) == "too-late"
    settings.IDEMPOTENCY = {"FIRST_SENT_HEADER": "First-Sent", "RETENTION": timedelta(hours=3)}
    assert (site.send(headers=first_sent).status_code, rows()) == (201, 1)
