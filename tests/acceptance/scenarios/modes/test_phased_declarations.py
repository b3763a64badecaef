"""Views in PHASED mode whose policy, operations and functions may not fit together."""

from base64 import b32decode, b32encode, b64decode, b64encode
from datetime import timedelta
from decimal import Decimal

import pytest
from django.db import OperationalError, transaction
from django.utils import timezone
from psycopg.errors import QueryCanceled

from django_idempotency import BodyCodec, FingerprintRules, IdempotencyMode
from django_idempotency.core.errors import KeyReused
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import MisusedOperation, NotStorable
from django_idempotency.recovery import sweeping
from django_idempotency.recovery.sweeping import SweepOutcome
from django_idempotency.storage.base import NEVER
from tests.acceptance.scenarios.phased_helpers import lapse, payment, put_up, three_lines
from tests.acceptance.scenarios.site import REPLAYED, problem, records, rows
from tests.acceptance.scenarios.ways import Reply, function, viewset
from tests.support.databases.records import stored_response
from tests.support.payments.workshops import run_once

pytestmark = pytest.mark.usefixtures("own_registry", "committed")


def test_two_operations_in_one_view_are_loud_and_the_first_stands(site, pay, outside):
    other = payment(outside)

    def handler(call):
        pay(amount=1)
        return Reply(other(amount=2).status)

    put_up(site, viewset, handler)
    response = site.send()
    assert response.status_code == 500
    with pytest.raises(
        MisusedOperation, match=f"'{other.definition.name}' was called under a key whose operation has finished"
    ):
        raise response.exc_info[1]
    again = site.send()
    assert (again.status_code, again.json()["amount"]) == (201, 1)
    assert (rows(), len(outside.keys)) == (2, 1)


def test_in_a_view_in_another_mode_an_operation_is_a_mistake(site, pay, outside):
    put_up(site, viewset, three_lines(pay), mode=IdempotencyMode.LEASED)
    response = site.send()
    assert response.status_code == 500
    with pytest.raises(MisusedOperation, match="called outside a view in PHASED mode"):
        raise response.exc_info[1]
    assert (records(), outside.keys) == (0, [])


@pytest.mark.parametrize(("way", "user"), [(viewset, "ann"), (function, None)], ids=["somebody", "nobody"])
def test_a_request_without_a_key_is_protected_from_everything_but_its_repetition(site, way, pay, outside, user):
    """As while clients are asked to send keys: required=False."""
    outside.answers = [TimeoutError()]
    put_up(site, way, three_lines(pay), required=False)
    lost = site.send(key=None, user=user)
    assert (lost.status_code, problem(lost), lost.get("Retry-After")) == (503, "outcome-unknown", None)
    assert lost.json()["detail"].startswith("Do not repeat")
    lapse()
    assert [swept.outcome for swept in sweeping.sweep("default", limit=5)] == [SweepOutcome.FINISHED]
    assert rows() == 2
    again = site.send(key=None, user=user)
    assert (again.status_code, again.json()["amount"]) == (201, "1.10")
    assert REPLAYED not in again.headers
    assert (rows(), len(set(outside.keys))) == (4, 2)


def time_out(amount):
    raise OperationalError from QueryCanceled()


def break_transaction(amount):
    transaction.set_rollback(True)


@pytest.mark.wide
@pytest.mark.parametrize("fail", [time_out, break_transaction])
def test_a_function_that_fails_after_the_operation_invites_a_retry_only_with_a_key(site, pay, heard, fail):
    add_points = once(key="{amount}")(fail)

    def handler(call):
        pay(amount=call.data["amount"])
        add_points(call.data["amount"])

    put_up(site, viewset, handler, required=False)
    keyless, keyed = site.send(key=None), site.send()
    assert (problem(keyless), keyless.get("Retry-After")) == ("outcome-unknown", None)
    assert (problem(keyed), keyed.get("Retry-After")) == ("outcome-unknown", "1")
    assert (site.send().status_code, rows()) == (201, 4)
    assert heard.take().count("unavailable") == (2 if fail is time_out else 0), "only the function counts so"


@pytest.mark.wide
def test_a_lasting_refusal_of_a_function_after_the_operation_is_left_to_the_project(site, pay):
    add_points = once(key=lambda amount: "the same", name="scenarios.add_other_points")(lambda amount: None)
    add_points("of another payment")

    def handler(call):
        pay(amount=call.data["amount"])
        add_points(call.data["amount"])

    put_up(site, function, handler)
    assert site.send().exc_info[0] is KeyReused


def test_another_operation_in_the_place_of_the_one_that_has_begun_is_for_a_person(site, pay, outside):
    outside.answers = [TimeoutError()]
    today = [pay, payment(outside)]

    def handler(call):
        return three_lines(today.pop(0))(call)

    put_up(site, viewset, handler)
    assert site.send().status_code == 503
    lapse()
    response = site.send()
    assert (response.status_code, problem(response)) == (503, "outcome-unknown")
    held = IdempotencyKey.objects.get()
    assert f"operation {pay.definition.name!r}, not " in held.held_reason
    assert held.sweep_after == NEVER
    assert len(outside.keys) == 1


def test_an_operation_with_a_key_of_its_own_runs_beside(site, pay, outside):
    """And the view's own key is the view's again afterwards."""
    other = payment(outside)

    def handler(call):
        run_once(other, scope="beside", key="b", parameters={"amount": 2})
        with pytest.raises(NotStorable):
            run_once(other, scope="beside", key="c", parameters={"amount": {2}})
        return three_lines(pay)(call)

    put_up(site, viewset, handler)
    assert site.send().json()["amount"] == "1.10"
    assert records("sealed") == 2


def test_fingerprint_rules_of_an_operation_that_its_view_does_not_know_are_refused(site, outside):
    put_up(site, viewset, three_lines(payment(outside, fingerprint=FingerprintRules(headers=["X-Account"]))))
    with pytest.raises(MisusedOperation, match="different values of fingerprint"):
        raise site.send().exc_info[1]
    assert (records(), outside.keys) == (0, [])


TERMS = {"body_codec": BodyCodec(pack=b64encode, unpack=b64decode), "retention": timedelta(days=3)}
OTHER_TERMS = {"body_codec": BodyCodec(pack=b32encode, unpack=b32decode), "retention": timedelta(days=2)}


@pytest.mark.parametrize("way", [viewset, function])
@pytest.mark.parametrize("is_swept", [False, True])
@pytest.mark.parametrize(("of_view", "of_operation"), [(TERMS, {}), ({}, TERMS), (TERMS, OTHER_TERMS)])
def test_one_declaration_of_codec_and_retention_is_enough(site, outside, way, is_swept, of_view, of_operation):
    outside.answers = [TimeoutError()] if is_swept else []
    put_up(site, way, three_lines(payment(outside, **of_operation)), **of_view)
    assert site.send().status_code == (503 if is_swept else 201)
    if is_swept:
        lapse()
        assert [swept.reason for swept in sweeping.sweep("default", limit=5)] == [""]
    replay, record = site.send(), IdempotencyKey.objects.get()
    assert (replay.json()["amount"], replay.content) == ("1.10", b64decode(stored_response(record).body))
    assert round((record.expires_at - timezone.now()) / timedelta(days=1)) == 3


def test_a_sweeper_that_cannot_find_the_codec_of_the_view_sends_and_stores_nothing(site, pay, outside, settings):
    outside.answers = [TimeoutError()]
    put_up(site, viewset, three_lines(pay), **TERMS)
    site.send()
    lapse()
    settings.ROOT_URLCONF = None
    (swept,) = sweeping.sweep("default", limit=5)
    assert "set it on the operation" in swept.reason
    assert (swept.outcome, records("sealed"), len(outside.keys)) == (SweepOutcome.POSTPONED, 0, 1)


def test_a_client_gets_decimals_of_an_operation_as_text(site, pay, outside):
    outside.answers = [{"fee": Decimal("0.30")}]
    put_up(site, viewset, lambda call: Reply(201, pay(amount=Decimal("1.10")).data))
    first = site.send()
    assert (first.status_code, first.json()["charge"], first.json()["amount"]) == (201, {"fee": "0.30"}, "1.10")
    assert site.send().content == first.content


def test_an_operation_for_another_database_than_the_views_is_refused(site, outside, other):
    """Its phases would commit there, and be recorded here."""
    put_up(site, viewset, three_lines(payment(outside, using=other)))
    assert "uses 'other', but its view keeps keys on 'default'" in str(site.send().exc_info[1])
    assert (records(), outside.keys) == (0, [])


def test_an_operation_for_the_same_database_is_accepted(site, outside):
    put_up(site, viewset, three_lines(payment(outside, using=lambda scope: "default")))
    assert site.send().status_code == 201
