"""A call without an answer comes to an end beside any retries, by the rules of its own system."""

from contextlib import suppress
from datetime import timedelta
from math import inf
from unittest.mock import Mock, patch

import pytest

from django_idempotency import IdempotencyMode
from django_idempotency.core.errors import Held, InProgress, OutcomeUnknown
from django_idempotency.core.policy import PolicyError
from django_idempotency.http import idempotent_view
from django_idempotency.operations import (
    DidNotHappen,
    Happened,
    MisusedOperation,
    NotExecuted,
    Operation,
    System,
    operation,
)
from django_idempotency.recovery.sweeping import SweepOutcome
from django_idempotency.testing import recover_operations, run_operation
from django_idempotency.testing.operations import let_time_pass
from tests.support.payments.checkouts import Checkout


def failing(workshop, behaviour, **options):
    checkout = Checkout(workshop, **options)
    checkout.behaviour = behaviour
    return checkout


@pytest.mark.parametrize("takes_keys", [True, False])
def test_a_charge_behind_a_saved_500_is_booked_within_a_minute(workshop, takes_keys):
    assert failing(workshop, "save 500", takes_keys=takes_keys).run_until_over(within=59) == 201
    assert workshop.effects == ["booked", "charged", "reserved", "saved 500"]


@pytest.mark.parametrize("retry_every", [None, 10])
def test_retries_do_not_keep_a_void_away(workshop, retry_every):
    checkout = failing(workshop, "save 500", resolver=False, void=True)
    assert checkout.run_until_over(within=180, retry_every=retry_every) == 409
    assert (len(checkout.sent_at), checkout.send().data) == (3, "charge")


def test_retries_do_not_keep_the_review_of_a_call_away(workshop):
    checkout = failing(workshop, "save 500", resolver=False, downstream_retention=timedelta(minutes=4))
    assert checkout.run_until_over(within=300, retry_every=10) == "review"


@pytest.mark.wide
@pytest.mark.parametrize("sweep_every", [60, 600])
def test_retries_that_never_reach_the_operation_leave_it_to_a_sweeper(workshop, sweep_every):
    checkout = failing(workshop, "lose answer")
    checkout.send()
    with patch.object(Operation, "__call__", side_effect=ValueError("sold out")):
        assert checkout.run_until_over(within=1300, retry_every=15, sweep_every=sweep_every) == 201


@pytest.mark.full
def test_retries_do_not_keep_the_review_of_a_failing_phase_away(workshop):
    checkout = Checkout(workshop)
    checkout.operation = workshop.declare(lambda op: op.phase("reserve", dict) or op.finish(lambda: 1 / 0))
    assert checkout.run_until_over(within=86400, retry_every=15) == "review"


def test_a_retry_sends_the_call_again_if_its_resolver_is_broken(workshop, caplog):
    with patch.object(Checkout, "find", side_effect=NameError("bank")):
        checkout = failing(workshop, "lose answer")
    checkout.wait(checkout.send().retry_after)
    checkout.behaviour = "accept"
    assert checkout.send().status == 201
    assert "NameError: bank" in caplog.text


def test_a_call_that_was_not_executed_is_tried_again_with_backoff_even_without_keys(workshop):
    checkout, pauses = failing(workshop, "429", takes_keys=False, resolver=False), []
    for _ in range(8):
        pauses.append(checkout.send().retry_after)
        checkout.wait(pauses[-1])
    assert pauses == [1, 2, 4, 8, 16, 32, 60, 60]
    checkout.behaviour = "accept"
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert workshop.effects == ["booked", "charged", "reserved"]


def test_nobody_sends_before_the_time_that_the_other_system_has_asked_for(workshop):
    called = workshop.declare(lambda op: op.call("send", workshop.send("send", NotExecuted(retry_after=90))))
    with pytest.raises(OutcomeUnknown) as raised:
        workshop.run(called)
    with pytest.raises(InProgress):
        workshop.run(called)
    assert (raised.value.retry_after, workshop.sweep(), len(workshop.sent)) == (90, [], 1)


@pytest.mark.parametrize("retry_every", [None, inf])
def test_a_call_that_is_never_executed_ends_as_declined(workshop, retry_every):
    checkout = failing(workshop, "429", takes_keys=False, resolver=False)
    assert checkout.run_until_over(within=360, retry_every=retry_every) == 402
    assert (checkout.send().data, workshop.effects) == ("busy", ["freed", "reserved"])


def test_nobody_is_charged_hours_after_an_outage(workshop):
    checkout = failing(workshop, "429")
    checkout.send()
    checkout.behaviour = "accept"
    assert [answer.status for answer in recover_operations(after=timedelta(hours=30))] == [402]
    assert workshop.effects == ["freed", "reserved"]


def test_a_429_after_a_time_out_never_becomes_a_refusal(workshop):
    checkout = failing(workshop, "lose answer", resolver=False)
    for _ in range(3):
        assert isinstance(checkout.send(), OutcomeUnknown)
        checkout.behaviour = "429"
        checkout.wait(3600)
    checkout.behaviour = "accept"
    assert (checkout.send().status, workshop.effects) == (201, ["booked", "charged", "reserved"])


def test_a_time_out_after_a_429_is_not_sent_again_without_keys(workshop):
    checkout = failing(workshop, "429", takes_keys=False, resolver=False)
    checkout.send()
    checkout.behaviour = "lose answer"
    assert checkout.run_until_over(within=120) == "review"
    assert workshop.effects == ["charged", "reserved"]


def card_and_bank(workshop, bank, **options):
    """Both calls time out once."""
    charge, payout = (Mock(side_effect=[TimeoutError, "sent again"]) for _ in range(2))

    def pay(op):
        results = [
            op.call("charge", lambda _: charge(op.call_timeout)),
            op.call("payout", lambda _: payout(op.call_timeout), system=bank),
        ]
        return op.finish(lambda: results)

    called = workshop.declare(pay, downstream_takes_keys=True, systems=[bank], **options)
    for _ in range(2):
        with pytest.raises(OutcomeUnknown):
            workshop.run(called)
        workshop.lapse()
    return called, charge, payout


def test_each_call_is_recovered_as_its_system_declares(workshop):
    bank = System("bank", takes_keys=False, resolver=lambda _: Happened("found"), timeout=timedelta(seconds=40))
    called, charge, payout = card_and_bank(workshop, bank)
    assert workshop.row().stale_after == 80
    assert workshop.run(called).data == ["sent again", "found"]
    charge.assert_called_with(10)
    payout.assert_called_once_with(40)


@pytest.mark.parametrize("option", [{"takes_keys": False}, {"retention": timedelta(milliseconds=1)}], ids=str)
def test_a_weaker_system_gets_no_second_request(workshop, option):
    called, _, payout = card_and_bank(workshop, System("bank", **option))
    with pytest.raises(Held):
        workshop.run(called)
    assert (workshop.sweep_outcomes(), payout.call_count) == ([SweepOutcome.NEEDS_REVIEW], 1)


def test_a_void_sees_the_open_call_in_each_run_and_its_own_calls_are_resolved(workshop):
    def find(record):
        return Happened("cancelled") if record.progress.open_call.name == "cancel" else DidNotHappen()

    def take_back(op):
        result = op.call("cancel", Mock(side_effect=TimeoutError), system=bank)
        return op.finish(lambda: [op.open_call.name, result], status=409)

    bank = System("bank", takes_keys=False, resolver=find)
    card_and_bank(workshop, bank, void=take_back)
    with pytest.raises(TimeoutError):
        recover_operations()
    assert recover_operations()[0].data == ["payout", "cancelled"]


@pytest.mark.parametrize(("is_listed", "outcome"), [(True, SweepOutcome.NEEDS_REVIEW), (False, SweepOutcome.POSTPONED)])
def test_an_open_call_is_never_sent_to_another_system(workshop, is_listed, outcome):
    old, new = System("old", takes_keys=True), System("new", takes_keys=True)
    send = Mock(side_effect=TimeoutError)
    called = workshop.declare(lambda op: op.call("send", send, system=old), systems=[old])
    with suppress(OutcomeUnknown):
        workshop.run(called)
    workshop.redeclare(called, lambda op: op.call("send", send, system=new), systems=[new, *[old] * is_listed])
    workshop.lapse()
    assert (workshop.sweep_outcomes(), send.call_count) == ([outcome], 1)


def test_a_system_that_the_operation_does_not_list_is_refused_before_the_call(workshop):
    with pytest.raises(MisusedOperation, match=r"systems=\[\.\.\.\]"):
        run_operation(workshop.declare(lambda op: op.call("send", workshop.send("send"), system=System("bank"))))
    assert workshop.sent == []


def test_wrong_options_of_systems_are_refused_where_they_are_declared(workshop):
    with pytest.raises(PolicyError, match="timeout must be a timedelta"):
        System("bank", timeout=5)
    with pytest.raises(PolicyError, match="Two systems are named"):
        workshop.declare(print, systems=[System("bank"), System("bank")])
    with pytest.raises(PolicyError, match="a list of System"):
        workshop.declare(print, systems=System("bank"))
    with pytest.raises(PolicyError, match="resolver=None"):
        workshop.declare(print, resolver=print, systems=[System("bank", takes_keys=True)])


def test_the_call_of_a_void_is_not_given_up_after_an_outage(workshop):
    cancel = Mock(side_effect=[NotExecuted(OSError(), retry_after="Fri, 01 Jan 2027 10:00:00 GMT"), None])
    called = workshop.declare(
        lambda op: op.call("send", Mock(side_effect=TimeoutError)),
        void=lambda op: op.call("cancel", cancel) or op.finish(dict, status=409),
    )
    with pytest.raises(TimeoutError):
        run_operation(called)
    with pytest.raises(NotExecuted):
        recover_operations()
    assert recover_operations(after=timedelta(hours=1))[0].status == 409


def test_a_retry_before_stale_after_sends_again_instead_of_trusting_a_refusal(workshop):
    with patch.object(Checkout, "find", return_value=Happened("not listed", declined=True)):
        checkout = failing(workshop, "lose answer", stale_after=timedelta(minutes=10))
    checkout.wait(checkout.send().retry_after)
    checkout.behaviour = "accept"
    assert checkout.send().status == 201


@pytest.mark.wide
def test_a_view_does_not_go_on_after_its_retry_has_reversed_the_payment(db, no_operations, rf):
    pay = operation("tests.reversed", void=lambda op: op.finish(dict, status=409))(
        lambda op: op.call("charge", Mock(side_effect=TimeoutError))
    )
    ship, statuses = Mock(), []
    view = idempotent_view(mode=IdempotencyMode.PHASED, scope=lambda _: "ann", endpoint="pay")(lambda _: ship(pay()))
    for _ in range(3):
        response = view(rf.post("/", headers={"Idempotency-Key": "order-1"}))
        statuses.append(response.status_code)
        let_time_pass("default", timedelta(minutes=1))
    assert (statuses, response.content, ship.called) == ([503, 503, 409], b"{}", False)
