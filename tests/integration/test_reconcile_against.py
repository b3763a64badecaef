"""``reconcile --against``: what the processor has charged, and nothing here accounts for."""

from __future__ import annotations

import json
from contextlib import suppress
from io import StringIO

import pytest
from django.core.management import CommandError, call_command

from django_idempotency.models import IdempotencyKey
from example_project.demo.processor import Fault
from tests.support.card_payments import CardPayer

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@pytest.fixture
def unaccounted(monkeypatch):
    def unaccounted(lines, *arguments):
        out = StringIO()
        monkeypatch.setattr("sys.stdin", StringIO("\ufeff" + "\r\n".join(lines)))
        with suppress(CommandError):
            call_command("idempotency", "reconcile", "--json", "--against=-", *arguments, stdout=out)
        return json.loads(out.getvalue())["unaccounted"]

    return unaccounted


@pytest.mark.parametrize("setting", [{}, {"DERIVED_KEY_NAMESPACE": "staging"}])
def test_only_a_sealed_success_accounts_for_a_derived_key(control, unaccounted, settings, setting):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | setting
    CardPayer().pay()
    CardPayer(card="declined").pay()
    control.plan(Fault.ERROR_AFTER_EFFECT)
    CardPayer().pay()
    paid, declined, held = (each.key for each in control.requests()[-3:])
    left = unaccounted([paid, declined, held, "lost"], "--step=capture", "--step=authorise")
    assert left == {declined: "sealed with 402", held: "in flight", "lost": "unknown"}


@pytest.mark.parametrize("field", ["id", "processor_charge"])
def test_a_row_accounts_for_its_reference(control, unaccounted, field):
    payer = CardPayer()
    payer.pay()
    lost = [f"lost {number}" for number in range(1000)]
    listed = [*lost, str(getattr(payer.payment, field))]
    assert list(unaccounted(listed, f"--field=payments.CardPayment.{field}")) == lost


def test_a_key_that_both_sides_have_forgotten_pays_under_a_new_reference(control):
    payer = CardPayer()
    first = payer.pay().json()
    IdempotencyKey.objects.all().delete()
    control.forget_keys()
    assert payer.pay().json()["id"] != first["id"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--against=empty", "with --step"),
        ("--step=authorise", "Pass --against"),
        ("--against=empty --step=authorise", "is empty"),
        ("--against=missing --step=authorise", "No such file"),
        ("--against=empty --field=reference", "names no column"),
        ("--against=empty --field=payments.Account.card_payments", "names no column"),
    ],
)
def test_wrong_arguments_are_explained(arguments, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty").touch()
    with pytest.raises(CommandError, match=message):
        call_command("idempotency", "reconcile", *arguments.split())
