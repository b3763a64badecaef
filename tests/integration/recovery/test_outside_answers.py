"""A webhook or a person answers an open call, and its operation continues."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from io import StringIO
from threading import Barrier
from unittest.mock import ANY, Mock
from uuid import uuid4

import pytest
from django.contrib.admin.models import LogEntry
from django.core.exceptions import ValidationError
from django.core.management import CommandError, call_command
from django.db import IntegrityError, OperationalError, connections, transaction
from django.http import JsonResponse
from django.urls import path, reverse

from django_idempotency import failpoints
from django_idempotency.core.errors import LeaseLost
from django_idempotency.http import idempotent_view
from django_idempotency.keys import from_body
from django_idempotency.operations import Declined, DidNotHappen, Happened, MayNotSendAgain, operation
from django_idempotency.recovery import answer_call
from django_idempotency.testing import recover_operations
from django_idempotency.webhooks import webhook_policy
from tests.integration.admin.action_helpers import decide, decision, now, page_of, staff, told
from tests.support.databases.records import stored_response
from tests.support.databases.reviews import ids_in_review
from tests.support.payments.checkouts import Checkout
from tests.support.payments.outside import held, takes_no_keys
from tests.support.repository.recipes import run_recipe


@pytest.fixture
def checkout(workshop):
    checkout = Checkout(workshop, resolver=False)
    checkout.behaviour = "lose answer"
    return checkout


def in_thread(function, *arguments):
    try:
        return function(*arguments)
    finally:
        connections.close_all()


@pytest.mark.parametrize("encryption", [{}, {"ENCRYPTION_KEYS": ["k" * 32]}])
@pytest.mark.parametrize(("declined", "status"), [(False, 201), (True, 402)])
def test_the_operation_continues_after_the_commit_with_the_first_answer(
    workshop, checkout, settings, encryption, declined, status
):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | encryption
    checkout.send()
    with transaction.atomic(workshop.alias):
        assert answer_call(checkout.derived_key, Happened("first", declined))
        assert not answer_call(checkout.derived_key, Happened("second", not declined))
        assert checkout.record.response is None
    answer = checkout.send()
    assert (answer.status, answer.data, answer.replayed) == (status, "first", True)
    assert not answer_call(checkout.derived_key, Happened("late"))


def test_an_answer_is_rolled_back_with_the_transaction_of_its_caller(workshop, keys, checkout):
    checkout.send()
    before = checkout.record
    with keys.undone():
        assert answer_call(checkout.derived_key, Happened("lost"))
    assert (checkout.record.owner_token, checkout.record.progress) == (before.owner_token, before.progress)


def test_an_answer_for_an_unknown_key_changes_nothing(checkout):
    checkout.send()
    assert not any(answer_call(key, Happened(1)) for key in (None, "", "%", "\0", uuid4(), checkout.derived_key[:8]))
    assert checkout.record.progress.open_call


@pytest.mark.parametrize("behaviour", ["accept", "decline", "429", "lose answer"])
def test_a_first_attempt_that_still_waits_goes_on_with_the_outside_answer(workshop, checkout, behaviour):
    checkout.behaviour, checkout.meanwhile = behaviour, lambda: answer_call(checkout.derived_key, Happened("early"))
    answer = checkout.send()
    assert (answer.status, answer.data, answer.replayed, workshop.effects.count("booked")) == (201, "early", False, 1)


def test_a_running_retry_cannot_overwrite_an_outside_answer(workshop, checkout):
    checkout.wait(checkout.send().retry_after)
    checkout.behaviour, checkout.meanwhile = "accept", lambda: answer_call(checkout.derived_key, Happened("early"))
    assert isinstance(checkout.send(), LeaseLost)
    assert (checkout.send().data, workshop.effects.count("booked")) == ("early", 1)


def test_of_answers_that_race_exactly_one_is_recorded(workshop, checkout):
    if connections[workshop.alias].vendor == "sqlite":
        pytest.skip("SQLite has one writer")
    checkout.send()
    start = Barrier(4)

    def answer(number):
        start.wait(10)
        return answer_call(checkout.derived_key, Happened(number))

    with ThreadPoolExecutor(4) as pool:
        recorded = list(pool.map(in_thread, [answer] * 4, range(4)))
    assert sum(recorded) == workshop.effects.count("booked") == 1
    assert recorded[checkout.send().data]


def test_an_answer_does_not_stop_a_reversal_that_has_begun(workshop):
    checkout = Checkout(workshop, resolver=False, void=True)
    checkout.behaviour = "lose answer"
    checkout.send()
    failpoints.arm("before_seal:raise")
    try:
        with pytest.raises(failpoints.FailpointReached):
            recover_operations()
    finally:
        failpoints.arm("")
    assert not answer_call(checkout.derived_key, Happened("late"))
    assert recover_operations()[0].status == 409


@pytest.mark.parametrize("atomic_requests", [False, True])
def test_a_protected_webhook_continues_an_operation_that_makes_another_call(
    own_flush, transactional_db, no_operations, outside, settings, client, monkeypatch, atomic_requests
):
    @operation("tests.two_calls")
    def pay(op):
        results = [op.call("charge", outside.send), op.call("payout", outside.send)]
        return op.finish(lambda: results)

    @idempotent_view(webhook_policy("bank", key=from_body("id"), endpoint="hook", verify="elsewhere"))
    def hook(request):
        return JsonResponse({"recorded": answer_call(outside.sent[0], Happened("by webhook"))})

    key = held(pay)
    with pytest.raises(CommandError, match="Needs review"):
        call_command("idempotency", "sweep", stdout=StringIO())
    monkeypatch.setitem(connections["default"].settings_dict, "ATOMIC_REQUESTS", atomic_requests)
    settings.ROOT_URLCONF = type("urls", (), {"urlpatterns": [path("hook/", hook)]})
    assert client.post("/hook/", {"id": "evt_1"}, content_type="application/json").json() == {"recorded": True}
    assert stored_response(now(key)).body == b'["by webhook","done"]'


@pytest.mark.wide
@pytest.mark.parametrize(("slug", "status"), [("succeeded", 201), ("failed", 402)])
def test_a_person_answers_the_call_with_permission_reason_and_history(db, no_operations, outside, slug, status):
    @operation("tests.payout")
    def payout(op):
        try:
            result, status = op.call("send", outside.send), 201
        except Declined as declined:
            result, status = declined.result, 402
        return op.finish(lambda: {"id": result["id"]}, status=status)

    key, person = held(payout), staff("view", "resolve")
    assert page_of(key, slug) in person.get(page_of(key)).text
    assert decide(staff("view", "change", username="other"), key, slug, result="1").status_code == 403
    assert set(decide(person, key, slug, result="{", reason="").context["form"].errors) == {"result", "reason"}
    assert "has changed" in told(decide(person, key, slug, result="1", owner_token=uuid4()))
    assert "enter a corrected one" in told(decide(person, key, slug, result='"po_1"'))
    key = now(key)
    assert "is finished" in told(decide(person, key, slug, result='{"id": "po_1"}'))
    assert (now(key).response_status, stored_response(now(key)).body) == (status, b'{"id":"po_1"}')
    assert LogEntry.objects.latest("pk").change_message.startswith(
        f"Recorded that the call {slug}. Looked it up: order 7."
    )


@pytest.mark.wide
@pytest.mark.parametrize("error", [IntegrityError, ValidationError, RuntimeError, OperationalError])
def test_a_result_is_taken_back_whatever_the_operation_fails_with(db, no_operations, outside, error):
    def book(result):
        if result != "good":
            raise error("no")

    @operation("tests.payout")
    def payout(op):
        result = op.call("send", outside.send)
        return op.finish(lambda: book(result))

    key, person = held(payout), staff("view", "resolve")
    asked = decide(person, key, "succeeded", result='"bad"')
    assert asked.context["form"]["result"].value() == '"bad"'
    assert ids_in_review() == {key.pk}
    assert "is finished" in told(decide(person, now(key), "succeeded", result='"good"'))
    assert len(outside.sent) == 1


@pytest.mark.wide
@pytest.mark.parametrize("slug", ["succeeded", "failed"])
def test_a_double_click_on_a_rejected_result_shows_the_rejection_and_the_form(db, no_operations, outside, slug):
    @operation("tests.payout")
    def payout(op):
        try:
            result = op.call("send", outside.send)
        except Declined as declined:
            result = declined.result
        return op.finish(lambda: result["id"])

    key, person = held(payout), staff("view", "resolve")
    first, second = (decide(person, key, slug, result='"bad"') for _click in range(2))
    assert "TypeError was raised in op.finish" in told(second)
    assert "TypeError was raised in op.finish (string indices must be integers" in told(first)
    assert "has changed" in told(decide(staff("view", "resolve", username="other"), key, slug, result="1"))
    corrected = second.context["form"].initial | {"result": '{"id": "po_1"}'}
    assert "is finished" in told(person.post(page_of(key, slug), corrected, follow=True))
    assert len(outside.sent) == 1


@pytest.mark.wide
def test_the_next_try_after_a_used_result_names_decisions_that_work_at_once(db, no_operations, outside):
    book = Mock(side_effect=[IntegrityError, "booked"])

    @operation("tests.payout")
    def payout(op):
        result = op.call("send", outside.send)
        op.phase("note", lambda: result)
        return op.finish(lambda: book(result))

    key, person = held(payout), staff("view", "resolve", "change")
    page = page_of(key, "succeeded")
    person.post(page, decision(key, "succeeded", result='"first"'), follow=True)
    for next_try in (
        person.get(page, follow=True),
        person.post(page, decision(key, "succeeded", result='"second"'), follow=True),
        person.post(page, decision(now(key), "succeeded", result='"second"', reason="Corrected."), follow=True),
    ):
        assert "cannot be changed" in told(next_try)
        assert page_of(key, "sweep") in next_try.text
        assert page_of(key, "resolve") in next_try.text
    assert "is finished" in told(decide(person, now(key), "sweep"))
    book.assert_called_with("first")
    assert len(outside.sent) == 1


@pytest.mark.wide
def test_a_result_that_a_phase_has_used_stays_and_its_failure_needs_a_decision(db, no_operations, outside):
    @operation("tests.payout")
    def payout(op):
        result = op.call("send", outside.send)
        op.phase("note", lambda: result)
        return op.finish(lambda: result["id"])

    key = held(payout)
    assert "needs a decision" in told(decide(staff("view", "resolve"), key, "succeeded", result='"bad"'))
    assert [step["done"] for step in now(key).steps] == [True, True]
    assert ids_in_review() == {key.pk}


@pytest.mark.wide
@pytest.mark.parametrize("encryption", [{}, {"ENCRYPTION_KEYS": ["k" * 32]}])
def test_the_form_has_the_shape_of_the_same_outcome_in_another_record(db, no_operations, outside, settings, encryption):
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | encryption

    @operation("tests.payout")
    def payout(op, *, is_answered):
        op.call("send", (lambda _key: [{"id": "po_1", "ann@example.com": 1.5}]) if is_answered else outside.send)
        op.call("tell", outside.send)
        return op.finish(dict)

    key, person = held(payout, is_answered=False), staff("view", "resolve")
    assert person.get(page_of(key, "succeeded")).context["example"] == ""
    held(payout, is_answered=True)
    assert json.loads(person.get(page_of(key, "succeeded")).context["example"]) == [{"id": "…", "…": 0}]
    assert person.get(page_of(key, "failed")).context["example"] == ""


@pytest.mark.wide
def test_the_admin_and_show_find_a_key_in_flight_by_its_derived_key(db, outside):
    key, _ = held(takes_no_keys), held(takes_no_keys)
    pasted, printed = f" {outside.sent[0].upper()} ", StringIO()
    assert staff("view").get(reverse("admin:django_idempotency_idempotencykey_find"), {"key": pasted}).url == page_of(
        key
    )
    call_command("idempotency", "show", pasted, stdout=printed)
    assert printed.getvalue().count("default: ") == printed.getvalue().count(f"default: {key.pk}") == 1


@pytest.mark.wide
def test_the_recipes_for_a_second_system_and_its_webhook_finish_a_lost_pickup(
    own_flush, transactional_db, no_operations
):
    warehouse, carrier = Mock(**{"pack.return_value": "parcel_1"}), Mock(**{"collect.side_effect": TimeoutError})
    names = {"warehouse": warehouse, "carrier": carrier, "find_pickup": lambda _: DidNotHappen()}
    key = held(run_recipe("resolvers.md", "CARRIER = ", timedelta=timedelta, **names).dispatch, order=5)
    with pytest.raises(MayNotSendAgain):
        recover_operations()
    handle = run_recipe("resolvers.md", "def handle_pickup_event").handle_pickup_event
    for status, response in (("pending", None), ("confirmed", 201)):
        handle({"status": status, "reference": carrier.collect.call_args.args[0]})
        assert now(key).response_status == response
    carrier.collect.assert_called_once_with(ANY, 5, timeout=30)


def test_show_finds_a_key_in_flight_by_the_derived_key_of_a_phase(workshop, checkout, capsys):
    checkout.send()
    call_command("idempotency", "show", workshop.derived_key(checkout.operation, "reserve"))
    assert str(checkout.record.id) in capsys.readouterr().out
