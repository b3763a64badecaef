"""Records under ENCRYPTION_KEYS: what the table shows, rotation, and a key that is missing."""

import os
import subprocess
import tracemalloc
from decimal import Decimal
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from django.core.management import CommandError, call_command
from django.db import connection
from django.http import HttpResponse
from django.test import RequestFactory
from django.urls import reverse

from django_idempotency import IdempotencyMode, conf
from django_idempotency.core.errors import OutcomeUnknown, StoreUnavailable
from django_idempotency.functions import once
from django_idempotency.http import idempotent_view
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import operation
from django_idempotency.recovery.sweeping import SweepOutcome, sweep
from django_idempotency.storage import encryption
from example_project.demo.postgres import find_binaries
from tests.integration.admin.action_helpers import PERMISSIONS, SLUGS, decide, page_of, staff, told
from tests.support.payments.outside import lapse
from tests.support.repository.recipes import run_recipe

pytestmark = pytest.mark.usefixtures("committed", "no_operations")

OLD, NEW, SECRET = "o" * 32, "n" * 32, "planted-secret"
records = IdempotencyKey.objects


@pytest.fixture(autouse=True)
def deploy(settings):
    def deploy(keys):
        settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"ENCRYPTION_KEYS": keys}

    deploy([OLD])
    return deploy


@pytest.fixture
def shop():
    """A view that answers with the body of its request."""
    runs = []

    def echo(request):
        runs.append(request.body)
        return HttpResponse(request.body, status=201, headers={"Location": f"/{SECRET}/"})

    def post(body=SECRET, key="k", **policy):
        request = RequestFactory().generic("POST", "/", body, headers={"Idempotency-Key": key})
        return idempotent_view(scope=lambda request: "acme", endpoint="echo", **policy)(echo)(request)

    return SimpleNamespace(post=post, runs=runs)


@pytest.fixture
def payment():
    """An operation whose second call gets no answer the first time."""
    calls = []

    def send(step):
        calls.append(step)
        if calls == ["authorise", "capture"]:
            raise TimeoutError
        return {"id": "ch_4711", "token": SECRET}

    @operation("encrypted.pay", downstream_takes_keys=True)
    def pay(op, *, card, amount):
        op.phase("open", lambda: card)
        charge = op.call("authorise", lambda key: send("authorise"))
        op.call("capture", lambda key: send("capture"))
        return op.finish(lambda: [card, amount, charge["token"]])

    run = once(key=lambda **parameters: "payment")(pay)

    def retry():
        return run(card=SECRET, amount=Decimal("1.50")).data

    def begin():
        with pytest.raises(OutcomeUnknown):
            retry()
        return lapse(records.get(key="payment"))

    return SimpleNamespace(begin=begin, retry=retry, calls=calls)


@pytest.mark.skipif(connection.vendor != "postgresql", reason="needs pg_dump")
@pytest.mark.parametrize("keys", [None, OLD])
def test_a_dump_has_no_response_and_a_payment_under_way_only_without_encryption_keys(deploy, shop, payment, keys):
    deploy(keys)
    shop.post()
    payment.begin()
    info = connection.connection.info
    pg_dump = find_binaries(str(info.server_version // 10_000)) / "pg_dump"  # An older one refuses the server.
    dump = subprocess.check_output(
        [pg_dump, "--data-only", "-h", info.host, "-p", str(info.port), "-U", info.user, info.dbname],
        env=os.environ | {"PGPASSWORD": info.password},
        text=True,
    )
    assert "authorise" in dump
    assert (SECRET in dump, SECRET.encode().hex() in dump) == (keys is None, False)


def test_no_column_has_the_secret_and_a_fingerprint_depends_on_the_key(deploy, shop, payment):
    shop.post()
    payment.begin()
    assert SECRET not in str(list(records.values()))
    deploy(None)
    shop.post(key="plain")
    assert bytes(records.get(key="plain").fingerprint)[8:] != bytes(records.get(key="k").fingerprint)[8:]


@pytest.mark.parametrize("mode", [IdempotencyMode.ATOMIC, IdempotencyMode.LEASED])
@pytest.mark.parametrize("before", [None, OLD, NEW])
@pytest.mark.parametrize("body", [b"", b"\0enc1 begins like an encrypted value"])
def test_a_record_under_the_secret_key_or_any_listed_key_is_replayed_and_compared(deploy, shop, mode, before, body):
    deploy(before)
    shop.post(body, mode=mode)
    deploy(f"{NEW}, {OLD}")
    replay = shop.post(body, mode=mode)
    assert (replay.status_code, replay.content, replay["Location"]) == (201, body, f"/{SECRET}/")
    assert (shop.post("another", mode=mode).status_code, shop.runs) == (422, [body])


@pytest.mark.parametrize("keys", [None, NEW])
def test_a_missing_key_gives_410_even_after_the_response_is_forgotten(deploy, shop, keys, caplog):
    shop.post()
    deploy(keys)
    assert (shop.post().status_code, shop.post("another").status_code) == (410, 410)
    assert "ENCRYPTION_KEYS" in caplog.text
    call_command("idempotency", "forget", "--scope", records.get().scope)
    assert (shop.post().status_code, shop.post("another").status_code) == (410, 410)
    deploy(OLD)
    assert (shop.post().status_code, shop.post("another").status_code, len(shop.runs)) == (410, 422, 1)


@pytest.mark.parametrize("damage", ["body of another", "headers of another", "plain body", "cut body", "status"])
def test_a_changed_encrypted_response_gives_503(shop, damage):
    shop.post()
    shop.post(key="other")
    other = records.get(key="other")
    changes = {
        "body of another": {"response_body": other.response_body},
        "headers of another": {"response_headers": other.response_headers},
        "plain body": {"response_body": b"{}"},
        "cut body": {"response_body": b"\0enc1"},
        "status": {"response_status": 200},
    }
    records.filter(key="k").update(**changes[damage])
    assert (shop.post().status_code, len(shop.runs)) == (503, 2)


@pytest.mark.parametrize("before", [None, OLD])
def test_a_sweeper_finishes_an_earlier_operation_under_a_new_key(deploy, payment, before):
    deploy(before)
    payment.begin()
    deploy([NEW, OLD])
    assert [each.outcome for each in sweep("default", limit=5)] == [SweepOutcome.FINISHED]
    assert SECRET not in str(list(records.values()))
    assert payment.retry() == [SECRET, Decimal("1.50"), SECRET]


def test_an_operation_waits_for_its_missing_key_and_then_resumes(deploy, payment):
    payment.begin()
    deploy(NEW)
    with pytest.raises(StoreUnavailable, match="ENCRYPTION_KEYS"):
        payment.retry()
    (swept,) = sweep("default", limit=5)
    assert (swept.outcome, len(payment.calls)) == (SweepOutcome.POSTPONED, 2)
    assert "ENCRYPTION_KEYS" in swept.reason
    deploy([NEW, OLD])
    lapse(records.get())
    assert payment.retry() == [SECRET, Decimal("1.50"), SECRET]
    assert payment.calls == ["authorise", "capture", "capture"]


def test_a_claim_without_steps_is_taken_over_although_its_key_is_missing(deploy, payment):
    """Its worker has died before the first step, so the claim stands for no effect."""
    payment.begin()
    records.update(steps=None, parameters=None, operation=None)
    deploy(None)
    assert payment.retry() == [SECRET, Decimal("1.50"), SECRET]


@pytest.mark.parametrize("slug", SLUGS)
def test_a_decision_names_the_missing_key_and_changes_nothing(deploy, payment, slug):
    claim, before = payment.begin(), list(records.values())
    deploy(NEW)
    assert "ENCRYPTION_KEYS" in told(decide(staff(*PERMISSIONS), claim, slug))
    assert list(records.values()) == before


def test_the_admin_and_show_decrypt_a_body_only_for_those_who_may_see_it(shop, payment, capsys):
    shop.post()
    page, support = page_of(records.get()), staff("view", username="support")
    assert SECRET in staff("view", "view_body").get(page).text
    assert SECRET not in support.get(page).text
    assert "ch_4711" in support.get(page_of(payment.begin())).text
    call_command("idempotency", "show", "k", "--body")
    assert SECRET in capsys.readouterr().out


def test_pages_and_reports_open_while_a_key_is_missing(deploy, shop, payment):
    shop.post()
    sealed, claim, person = records.get(), payment.begin(), staff("view", "view_body")
    deploy(None)
    assert "ENCRYPTION_KEYS" in person.get(page_of(sealed)).text
    assert "authorise: answered" in person.get(page_of(claim)).text
    assert str(claim.pk) in person.get(reverse("admin:django_idempotency_idempotencykey_changelist")).text
    call_command("idempotency", "reconcile")
    with pytest.raises(CommandError, match="ENCRYPTION_KEYS"):
        call_command("idempotency", "show", "k", "--body")


@pytest.mark.parametrize("keys", ["", [], SECRET, [OLD, None], [OLD.encode()], {OLD}])
def test_unfit_encryption_keys_are_refused_without_being_shown(deploy, keys):
    deploy(keys)
    faults = str(conf.problems())
    deploy(None)
    assert ("openssl rand" in faults, SECRET in faults, OLD in faults) == (True, False, False)


def test_the_setting_of_the_guide_opens_values_in_the_stored_format(settings, monkeypatch):
    monkeypatch.setenv("IDEMPOTENCY_ENCRYPTION_KEYS", f"{NEW},{OLD}")
    settings.IDEMPOTENCY = run_recipe("secrets.md", "ENCRYPTION_KEYS").IDEMPOTENCY
    value = bytes.fromhex(
        "00656e6331f16874f66837497a6e95720346aeac15fb9b33e0adb46bea12137508d09110c21d3a73d6"
        "9f8a035382c3af9c50eca72b7c51d7046a368a8b5dbe"
    )
    keyed = bytes.fromhex("f16874f66837497abea5f2ca5a040010894ff05f58beb8efc429f59179d3812f")
    assert encryption.decrypt(value, bound_to="here") == b"stored"
    assert encryption.require_key(keyed).key_fingerprint(bytes(32)) == keyed


def test_replays_do_not_derive_the_cipher_of_their_record_again(shop, monkeypatch):
    shop.post()
    derive = Mock(wraps=conf.current().first_key.derive_cipher_key)
    monkeypatch.setattr(conf.current().first_key, "derive_cipher_key", derive)
    assert [shop.post().content for _ in range(2)] == [SECRET.encode()] * 2
    assert (len(shop.runs), derive.call_count) == (1, 0)


def test_decrypting_a_large_value_makes_no_copy_of_its_ciphertext():
    plain = bytes(1_000_000)
    stored = encryption.encrypt(plain, bound_to="here")
    tracemalloc.start()
    try:
        assert encryption.decrypt(stored, bound_to="here") == plain
        assert tracemalloc.get_traced_memory()[1] < 1.5 * len(plain)
    finally:
        tracemalloc.stop()
