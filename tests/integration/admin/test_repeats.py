"""A customer was charged twice: the admin and ``show`` name the other keys of the same request."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.db import connection
from django.utils import timezone

from django_idempotency.admin import key_pages
from django_idempotency.core.derivation import derive_key
from django_idempotency.core.fingerprint import SCHEME_OF_TOMBSTONES
from django_idempotency.discovery.endpoints import find_webhook_endpoints
from django_idempotency.retention import chunks
from django_idempotency.storage.base import NEVER
from tests.support.records import held, seal_many

from .test_search import LIST, VIEW, alice, answered, find, page_of, support, text  # noqa: F401 - fixtures

# ruff: noqa: F811 - fixtures

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

SAME = b"s" * 32


def pay_twice(user, *, first_status=201, **changes):
    now = timezone.now()
    earlier = now - timedelta(seconds=8)
    first = answered(user, key="first", fingerprint=SAME, claimed_at=earlier, status=first_status, **changes)
    return first, answered(user, key="second", fingerprint=SAME, claimed_at=now, **changes)


def test_each_key_of_the_same_request_leads_to_the_other(support, alice):
    first, second = pay_twice(alice)
    for key, other, gap in ((first, second, "8 s later"), (second, first, "8 s earlier")):
        page = support.get(page_of(key))
        assert page_of(other) in page.content.decode()
        assert gap in text(page)
        assert "refund" in text(page)
        assert "Done once" not in text(page)


def test_another_request_customer_or_endpoint_is_no_repeat(support, alice):
    key = answered(alice, fingerprint=SAME)
    answered(alice, key="other")
    answered(alice, fingerprint=SAME, endpoint="shop.views.refund:POST")
    answered(User.objects.create_user("bob"), fingerprint=SAME)
    assert support.get(page_of(key)).context["repeats"] == []
    assert text(find(support, "", "alice")).count("no other row") == 3


def test_a_new_key_after_a_decline_needs_no_refund_and_the_customer_is_not_told_to_pay_again(support, alice):
    declined, paid = (text(support.get(page_of(key))) for key in pay_twice(alice, first_status=402))
    assert "Done once" in paid
    assert "refund" not in paid + declined
    assert "don't pay again" in declined


def test_an_unfinished_repeat_is_found_and_still_asks_for_its_decision(support, alice):
    paid = answered(alice, fingerprint=SAME)
    unfinished = held(scope=paid.scope, fingerprint=SAME, sweep_after=NEVER)
    assert page_of(unfinished) in support.get(page_of(paid)).content.decode()
    page = support.get(page_of(unfinished))
    assert page_of(paid) in page.content.decode()
    assert "Needs a decision" in text(page)


def test_events_functions_and_converted_records_are_no_repeats(support, alice):
    webhook = min(find_webhook_endpoints())
    for changes in ({"endpoint": webhook}, {"endpoint": "shop.bill:RUN"}, {"fingerprint_scheme": SCHEME_OF_TOMBSTONES}):
        first, _second = pay_twice(alice, **changes)
        assert support.get(page_of(first)).context["repeats"] == [], changes
    assert text(find(support, "", "alice")).count("no other row") == 6


def test_a_search_for_repeats_that_ran_out_of_time_says_so(support, alice, monkeypatch, capsys):
    first, _second = pay_twice(alice)
    monkeypatch.setattr(key_pages, "PATIENCE", 0)
    assert "ran out of time" in text(support.get(page_of(first)))
    call_command("idempotency", "show", str(first.pk), "--time-limit", "1e-9")
    assert "ran out of time" in capsys.readouterr().out


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="only PostgreSQL has partitions")
def test_the_search_for_repeats_begins_in_the_partition_of_the_key(alice):
    seal_many(10)
    first, second = pay_twice(alice)
    assert chunks.split(connection, near=first.expires_at)[0].filter(pk=second.pk).exists()


def test_the_lists_show_the_status_and_the_start_of_the_key_as_text(support, alice):
    answered(alice, key="<b>1234567890-and-the-rest", status=402)
    for page in (find(support, "", "alice"), support.get(LIST, {"state": "sealed"})):
        assert ">402<" in page.content.decode()
        assert "&lt;b&gt;1234567890…" in page.content.decode()


def test_show_names_the_other_key_of_the_same_request(alice, capsys):
    first, second = pay_twice(alice)
    for arguments in (["first"], [str(first.pk)], ["--customer", "alice"]):
        call_command("idempotency", "show", *arguments)
        printed = capsys.readouterr().out
        assert "second, 8 s later: 201" in printed
        assert "refund" in printed
    call_command("idempotency", "show", "first", "--json")
    printed = capsys.readouterr().out
    assert f'"same_request": ["{second.pk}"]' in json.dumps(json.loads(printed))


def test_a_derived_key_that_is_not_found_says_to_search_by_customer(support, alice):
    key = answered(alice)
    derived = derive_key(key.scope, key.key, "charge")
    assert "Search by customer" in text(find(support, derived))
    with pytest.raises(CommandError, match="Search by customer"):
        call_command("idempotency", "show", derived)


def test_a_key_under_by_credential_leads_to_its_user(support, alice):
    key = answered(alice, scope=f"auth.user:{alice.pk}/authtoken.token:{'1f' * 16} {VIEW}")
    assert f"/admin/auth/user/{alice.pk}/change/" in support.get(page_of(key)).content.decode()
