"""Whoever ends an operation without running its code is told that its rows stay as they are."""

from __future__ import annotations

from pathlib import Path

import pytest
from django.contrib.staticfiles import finders

from tests.support.records import held

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

STEP = 'href="/static/django_idempotency/runbook.html#correct-your-own-rows"'


def held_payment():
    steps = [{"name": "begin", "kind": "phase", "done": True}, {"name": "charge", "kind": "call", "key": "derived"}]
    return held(mode="phased", operation="shop.pay", parameters={}, steps=steps)


def read_page(client, key, decision):
    response = client.get(f"/admin/django_idempotency/idempotencykey/{key.pk}/{decision}/")
    assert response.status_code == 200
    return response.content.decode()


@pytest.mark.parametrize("decision", ["release", "resolve"])
def test_a_decision_that_ends_an_operation_says_that_its_rows_stay(admin_client, decision):
    page = read_page(admin_client, held_payment(), decision)
    assert "own rows stay as they are" in page
    assert STEP in page
    assert 'id="correct-your-own-rows"' in Path(finders.find("django_idempotency/runbook.html")).read_text("utf-8")


@pytest.mark.parametrize("decision", ["sweep", "succeeded", "failed"])
def test_a_decision_that_continues_an_operation_does_not_warn_of_its_rows(admin_client, decision):
    assert STEP not in read_page(admin_client, held_payment(), decision)


@pytest.mark.parametrize("decision", ["release", "resolve"])
def test_a_decision_about_a_key_without_an_operation_does_not_warn_of_rows(admin_client, decision):
    assert STEP not in read_page(admin_client, held(), decision)
