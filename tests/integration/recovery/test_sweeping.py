"""What a sweeper makes of claims whose owner is gone: by each strategy, once, and never by a guess."""

from __future__ import annotations

import logging
from contextlib import suppress
from datetime import timedelta
from unittest.mock import Mock

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError, connections, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from django_idempotency import BodyCodec
from django_idempotency.core.errors import Held, LeaseLost, OutcomeUnknown
from django_idempotency.core.operations import registry
from django_idempotency.core.scope import endpoint_of
from django_idempotency.core.states import ClaimVersion, IdempotencyMode, State
from django_idempotency.models import IdempotencyKey, OldestInFlight
from django_idempotency.monitoring import history
from django_idempotency.operations import Declined, DidNotHappen, Happened, Unknown
from django_idempotency.recovery import decisions, sweeping
from django_idempotency.recovery.sweeping import SweepOutcome
from django_idempotency.storage.base import NEVER
from tests.support.backends import on_both_stores, on_postgres
from tests.support.workshops import break_connection, commits, taken_over


@pytest.fixture
def asked():
    """What the resolver was asked about."""
    return []


def payment(workshop, answers, **how):
    """Reserve, authorise, record; the call gives one answer after the other, and the last one for ever."""

    def pay(op, *, amount):
        op.phase("reserve", lambda: workshop.effect("reserved"))

        def answer():
            given = answers.pop(0) if len(answers) > 1 else answers[0]
            if isinstance(given, BaseException):
                raise given
            return given

        try:
            charge = op.call("authorise", workshop.send("authorise", answer))
        except Declined as declined:
            result = declined.result
            return op.finish(lambda: workshop.effect("declined", result), status=402)
        return op.finish(lambda: workshop.effect("recorded", {"charge": charge, "amount": amount}))

    return workshop.declare(pay, **how)


def stale(workshop, answers, **how):
    """Its call had no answer, and its lease is over since an hour."""
    called = payment(workshop, answers, **how)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called, amount=5)
    workshop.lapse()
    return called


def look_up(resolution, asked=None):
    def resolver(record):
        if asked is not None:
            asked.append(record)
        if isinstance(resolution, BaseException):
            raise resolution
        return resolution

    return resolver


def needs_review(workshop):
    return workshop.row().sweep_after == NEVER


def pause(workshop):
    """Seconds until it is tried again."""
    return (workshop.row().sweep_after - timezone.now()).total_seconds()


# --- what is taken up, and when ---


@pytest.mark.full
def test_it_notes_how_long_the_oldest_has_been_in_flight(workshop):
    called = stale(workshop, [TimeoutError(), 1], downstream_takes_keys=True)
    workshop.sweep()
    endpoint = endpoint_of(workshop.full_scope(called))
    assert OldestInFlight.objects.using(workshop.alias).filter(endpoint=endpoint).exists()


@pytest.mark.full
def test_without_counts_a_sweep_does_not_touch_their_tables(workshop, settings):
    """Its role needs no right to them."""
    settings.IDEMPOTENCY = settings.IDEMPOTENCY | {"COUNTS": False}
    with CaptureQueriesContext(connections[workshop.alias]) as captured:
        workshop.sweep()
    tables = "idempotency_outcome_count", "idempotency_oldest_in_flight"
    assert captured.captured_queries
    assert [query for query in captured.captured_queries if any(table in query["sql"] for table in tables)] == []


@pytest.mark.full
def test_where_that_cannot_be_noted_it_sweeps_all_the_same(workshop, monkeypatch, caplog):
    monkeypatch.setattr(history, "record_oldest", Mock(side_effect=OperationalError))
    stale(workshop, [TimeoutError(), 1], downstream_takes_keys=True)
    assert len(workshop.sweep()) == 1
    assert "The history on" in caplog.text


@on_postgres
def test_the_first_sweep_after_a_restart_of_the_database_succeeds(workshop):
    """There are most stale claims then, and a sweep that fails is an alarm."""
    stale(workshop, [TimeoutError(), 1], downstream_takes_keys=True)
    break_connection(workshop.alias)
    assert len(workshop.sweep()) == 1


@pytest.mark.full
def test_a_table_that_is_locked_is_left_to_the_next_sweep(lab):
    here, other = lab.session(server={"lock_timeout": "0", "statement_timeout": "4s"}), lab.session()
    lab.do("BEGIN", "LOCK TABLE idempotency_key_in_flight", alias=other)
    with pytest.raises(OperationalError, match="lock timeout"):
        list(sweeping.sweep(here, limit=1))


def test_nothing_is_taken_from_an_owner_that_is_trusted_still(workshop):
    called = payment(workshop, [TimeoutError()], downstream_takes_keys=True)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called, amount=5)
    assert workshop.sweep() == []


def test_a_lease_must_be_over_for_as_long_as_the_operation_says(workshop):
    called = payment(workshop, [TimeoutError(), "yes"], downstream_takes_keys=True, stale_after=timedelta(minutes=2))
    with pytest.raises(OutcomeUnknown):
        workshop.run(called, amount=5)
    workshop.lapse(timedelta(seconds=90))
    assert workshop.sweep() == []
    workshop.lapse(timedelta(seconds=121))
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]


def test_that_of_a_claim_without_an_operation_for_as_long_as_the_setting_says(workshop, settings):
    settings.IDEMPOTENCY |= {"STALE_AFTER": timedelta(minutes=2)}
    workshop.abandoned(payment(workshop, ["yes"]), ago=90)
    assert workshop.sweep() == []
    workshop.lapse(timedelta(seconds=121))
    assert workshop.sweep_outcomes() == [SweepOutcome.RELEASED]


def test_inside_a_transaction_nothing_is_swept(workshop):
    workshop.abandoned(payment(workshop, ["yes"]))
    with transaction.atomic(using=workshop.alias), pytest.raises(ImproperlyConfigured, match="is open around"):
        workshop.sweep()
    assert workshop.sweep_outcomes() == [SweepOutcome.RELEASED]


# --- claims without anything begun ---


def test_where_nothing_has_begun_the_key_is_free(workshop):
    claim = workshop.abandoned(payment(workshop, ["yes"]))
    swept = workshop.swept()
    assert (swept.id, swept.operation, swept.outcome, swept.reason) == (claim.id, None, SweepOutcome.RELEASED, "")
    assert workshop.store.find(claim.id) is None


def test_an_atomic_claim_that_can_be_seen_needs_review(workshop, caplog):
    claim = workshop.abandoned(payment(workshop, ["yes"]), mode=IdempotencyMode.ATOMIC)
    swept = workshop.swept()
    assert swept.outcome is SweepOutcome.NEEDS_REVIEW
    assert "an ATOMIC claim was committed without its outcome" in swept.reason
    assert workshop.row().held_reason == swept.reason
    assert workshop.store.find(claim.id).state is State.IN_FLIGHT
    assert any(line.levelno == logging.ERROR and "needs review" in line.message for line in caplog.records)
    workshop.lapse()
    assert workshop.sweep() == [], "and a sweeper leaves it alone from then on"


@pytest.mark.full
def test_an_owner_that_comes_in_the_last_moment_keeps_its_key(workshop, monkeypatch):
    workshop.abandoned(payment(workshop, ["yes"]))
    monkeypatch.setattr(type(workshop.store), "release", Mock(return_value=False))
    swept = workshop.swept()
    assert (swept.outcome, swept.reason) == (SweepOutcome.POSTPONED, "LeaseLost")


# --- resume ---


def test_phases_alone_are_always_gone_on_with(workshop):
    fails = [True]

    def two(op):
        op.phase("first", lambda: workshop.effect("first"))
        op.phase("second", lambda: workshop.effect("second", 1 / (not fails)))
        return op.finish(lambda: "done")

    called = workshop.declare(two)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    workshop.lapse()
    fails.clear()
    swept = workshop.swept()
    assert (swept.operation, swept.outcome) == (called.definition.name, SweepOutcome.FINISHED)
    assert workshop.effects == ["first", "second"]
    assert workshop.run(called).data == "done"


@on_both_stores
def test_a_call_is_sent_again_under_its_key_and_the_client_gets_the_truth(workshop):
    called = stale(workshop, [TimeoutError(), "c-1"], downstream_takes_keys=True)
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert workshop.sent == [("authorise", workshop.derived_key(called, "authorise"))] * 2
    answer = workshop.run(called, amount=5)
    assert (answer.status, answer.data, answer.replayed) == (201, {"charge": "c-1", "amount": 5}, True)
    assert workshop.effects == ["recorded", "reserved"]


def test_what_has_no_answer_again_is_tried_later_and_later(workshop):
    called = stale(workshop, [TimeoutError()], downstream_takes_keys=True)
    pauses = []
    for attempt in range(1, 10):
        swept = workshop.swept()
        assert (swept.outcome, swept.reason) == (SweepOutcome.POSTPONED, "the call 'authorise' ended in TimeoutError")
        record = workshop.record(called)
        assert (record.sweeps, record.held_reason) == (attempt, swept.reason)
        pauses.append(pause(workshop))
        workshop.lapse()
        assert workshop.sweep() == [], "not before its time"
        workshop.change(sweep_after=timezone.now())
    assert pauses == [pytest.approx(each, abs=14) for each in (30, 60, 120, 240, 480, 960, 1920, 3600, 3600)]
    assert len(workshop.sent) == 10


def test_what_fails_for_a_day_needs_review(workshop):
    """The money is taken, and it is not booked."""

    def pay(op):
        op.call("charge", workshop.send("charge"))
        return op.finish(lambda: 1 / 0)

    called = workshop.declare(pay, downstream_takes_keys=True)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    workshop.lapse()
    workshop.change(sweeps=28)
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    swept = workshop.swept()
    assert (swept.outcome, swept.reason) == (SweepOutcome.NEEDS_REVIEW, "ZeroDivisionError")


def test_an_operation_that_kills_its_sweeper_each_time_needs_review(workshop):
    """It never comes to the end of a sweep, where its failures are counted."""

    class Killed(BaseException):
        pass

    stale(workshop, [TimeoutError(), Killed(), Killed(), Killed(), "c-1"], downstream_takes_keys=True)
    workshop.change(sweeps=27)
    for _ in range(3):
        with pytest.raises(Killed):
            workshop.sweep()
        workshop.lapse()
        workshop.change(sweep_after=timezone.now())
    swept = workshop.swept()
    assert swept.outcome is SweepOutcome.NEEDS_REVIEW
    assert "three sweepers in a row were killed" in swept.reason
    assert len(workshop.sent) == 4, "it was not sent again"
    workshop.lapse()
    row = workshop.row()
    seen = ClaimVersion(row.pk, row.owner_token, row.lease_expires_at)
    swept = decisions.sweep_by_person(workshop.alias, seen, lambda: None)
    assert swept.outcome is SweepOutcome.FINISHED, "after somebody has corrected it"


def test_a_bank_that_is_pending_for_days_may_time_out_once(workshop):
    answers = [Unknown("pending"), TimeoutError()]

    def ask(record):
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    stale(workshop, [TimeoutError()], resolver=ask, downstream_retention=timedelta(days=30))
    workshop.change(sweeps=40)
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]


@pytest.mark.full
def test_an_answer_that_a_sweeper_gets_is_kept_as_the_operation_says(workshop):
    codec = BodyCodec(pack=lambda body: body[::-1], unpack=lambda stored: stored[::-1])
    called = stale(
        workshop,
        [TimeoutError(), "yes"],
        downstream_takes_keys=True,
        body_codec=codec,
        retention=timedelta(days=3),
    )
    workshop.sweep()
    row = IdempotencyKey.objects.using(workshop.alias).get(id=workshop.record(called).id)
    assert timedelta(days=2, hours=23) < row.expires_at - timezone.now()
    assert bytes(row.response_body) == b'}5:"tnuoma","sey":"egrahc"{'
    assert workshop.run(called, amount=5).data == {"charge": "yes", "amount": 5}


@pytest.mark.full
def test_after_a_commit_whose_answer_was_lost_it_is_finished(workshop):
    called = stale(workshop, [TimeoutError(), "yes"], downstream_takes_keys=True)
    with commits(workshop.alias, really=True):
        assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert workshop.run(called, amount=5).replayed


# --- a person ---


def test_without_keys_and_without_a_resolver_it_needs_review(workshop, caplog):
    called = stale(workshop, [TimeoutError()])
    swept = workshop.swept()
    assert swept.outcome is SweepOutcome.NEEDS_REVIEW
    assert swept.reason == "the call 'authorise' was sent to a system that takes no keys and cannot be asked"
    assert needs_review(workshop)
    assert workshop.row().held_reason == swept.reason
    assert len(workshop.sent) == 1
    assert any(line.levelno == logging.ERROR and "needs review" in line.message for line in caplog.records)
    workshop.lapse()
    assert workshop.sweep() == []
    with pytest.raises(Held):
        workshop.run(called, amount=5)


RETENTION = timedelta(hours=24)


def sent_ago(workshop, ago):
    """As if each call had been started so much earlier."""
    (row,) = IdempotencyKey.objects.using(workshop.alias).filter(state="in_flight")
    for step in row.steps:
        if step["started_at"] is not None:
            step["started_at"] -= ago.total_seconds()
    workshop.change(steps=row.steps)


def test_nothing_is_sent_again_when_the_other_side_may_soon_forget(workshop, caplog):
    stale(workshop, [TimeoutError(), "yes"], downstream_takes_keys=True, downstream_retention=RETENTION)
    sent_ago(workshop, timedelta(hours=18, minutes=1))
    swept = workshop.swept()
    assert (swept.outcome, len(workshop.sent)) == (SweepOutcome.NEEDS_REVIEW, 1)
    assert "may not be sent again" in swept.reason
    assert "downstream_retention=1 day" in swept.reason
    assert needs_review(workshop)
    assert any(line.levelno == logging.ERROR and "needs review" in line.message for line in caplog.records)


@pytest.mark.full
def test_a_person_has_time_left_when_the_other_side_cannot_say(workshop):
    stale(workshop, [TimeoutError()], resolver=look_up(Unknown()), downstream_retention=RETENTION)
    sent_ago(workshop, timedelta(hours=17))
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    sent_ago(workshop, timedelta(hours=1, minutes=1))
    assert workshop.sweep_outcomes() == [SweepOutcome.NEEDS_REVIEW]
    assert needs_review(workshop)


@pytest.mark.wide
@pytest.mark.parametrize("resolution", [Unknown(), KeyboardInterrupt()], ids=["postponed", "killed"])
def test_no_pause_lasts_into_the_time_of_that_person(workshop, resolution):
    stale(workshop, [TimeoutError()], resolver=look_up(resolution), downstream_retention=RETENTION)
    sent_ago(workshop, timedelta(hours=17, minutes=50))
    workshop.change(sweeps=10)  # The next pause would be an hour.
    with suppress(KeyboardInterrupt):
        workshop.sweep()
    assert timedelta(minutes=8) < workshop.row().sweep_after - timezone.now() <= timedelta(minutes=11)


@pytest.mark.full
def test_a_connection_that_broke_while_the_other_side_was_asked_does_not_keep_it_from_being_put_off(workshop):
    """Asking takes long, and meanwhile an idle time-out ends the session: each sweep would do the same for ever."""

    def resolver(_record):
        break_connection(workshop.alias)
        raise TimeoutError

    stale(workshop, [TimeoutError()], resolver=resolver)
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]
    assert workshop.row().held_reason == "TimeoutError"


@pytest.mark.full
def test_that_nobody_knows_the_time_postpones_it(workshop, monkeypatch):
    if not workshop.store.partitioned:
        pytest.skip("the other stores need the time to find a stale claim at all")
    stale(workshop, [TimeoutError()], resolver=look_up(Unknown()))
    monkeypatch.setattr(type(workshop.store), "now", Mock(side_effect=OperationalError))
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]


def test_code_that_has_changed_sends_nothing_again(workshop):
    """It leaves out a phase before the open call. That is noticed before the call, not behind it."""

    def without_reserving(op, *, amount):
        charge = op.call("authorise", workshop.send("authorise"))
        return op.finish(lambda: charge)

    called = stale(workshop, [TimeoutError()], downstream_takes_keys=True)
    workshop.redeclare(called, without_reserving, downstream_takes_keys=True)
    swept = workshop.swept()
    assert (swept.outcome, needs_review(workshop)) == (SweepOutcome.NEEDS_REVIEW, True)
    assert "not reached any more" in swept.reason
    assert len(workshop.sent) == 1


# --- look up ---


def test_what_the_other_side_knows_is_recorded_and_gone_on_with(workshop, asked):
    called = stale(workshop, [TimeoutError()], resolver=look_up(Happened({"id": "c-1"}), asked))
    token = workshop.record(called).owner_token
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    (record,) = asked
    assert record.progress.open_call.key == workshop.derived_key(called, "authorise")
    assert (record.progress.parameters, record.sweeps) == ({"amount": 5}, 1)
    assert record.owner_token != token, "it is asked under a token of the sweeper's"
    assert workshop.run(called, amount=5).data == {"charge": {"id": "c-1"}, "amount": 5}
    assert len(workshop.sent) == 1, "it asks, and does not send again"


@pytest.mark.full
def test_what_a_resolver_does_to_the_record_is_not_recorded(workshop):
    def resolver(record):
        record.progress.parameters.pop("amount")
        record.progress.step("reserve").result.clear()
        return Happened("yes")

    def pay(op, *, amount):
        reserved = op.phase("reserve", lambda: {"amount": amount})
        charge = op.call("authorise", workshop.send("authorise", TimeoutError()))
        return op.finish(lambda: {**reserved, "charge": charge})

    called = workshop.declare(pay, resolver=resolver)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called, amount=5)
    workshop.lapse()
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert workshop.run(called, amount=5).data == {"amount": 5, "charge": "yes"}


@pytest.mark.full
def test_a_refusal_that_the_other_side_knows_of_is_one(workshop):
    called = stale(workshop, [TimeoutError()], resolver=look_up(Happened({"code": "no"}, declined=True)))
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    answer = workshop.run(called, amount=5)
    assert (answer.status, answer.data) == (402, {"code": "no"})


def test_what_the_other_side_does_not_know_is_sent_again_where_it_takes_keys(workshop):
    called = stale(workshop, [TimeoutError(), "yes"], resolver=look_up(DidNotHappen()), downstream_takes_keys=True)
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert workshop.sent == [("authorise", workshop.derived_key(called, "authorise"))] * 2


def test_not_found_decides_nothing_where_it_takes_none(workshop):
    """The owner may have been suspended just before sending, and wake up now."""
    called = stale(workshop, [TimeoutError()], resolver=look_up(DidNotHappen()))
    swept = workshop.swept()
    assert (swept.outcome, needs_review(workshop)) == (SweepOutcome.NEEDS_REVIEW, True)
    assert "takes no keys" in swept.reason
    assert (workshop.record(called).state, len(workshop.sent)) == (State.IN_FLIGHT, 1)
    assert workshop.effects == ["reserved"]


@pytest.mark.wide
def test_an_operation_that_catches_every_error_does_not_put_that_review_off(workshop):
    def pay_out(op):
        with suppress(Exception):
            op.call("send", workshop.send("send", TimeoutError()))
        return op.finish(lambda: None)

    with pytest.raises(OutcomeUnknown):
        workshop.run(workshop.declare(pay_out, resolver=look_up(DidNotHappen())))
    workshop.lapse()
    assert (workshop.sweep_outcomes(), len(workshop.sent)) == ([SweepOutcome.NEEDS_REVIEW], 1)


@pytest.mark.wide
def test_a_call_that_its_operation_tried_in_vain_to_send_again_is_still_looked_up(workshop):
    def pay_out(op):
        for _ in range(2):
            with suppress(Exception):
                op.call("send", workshop.send("send", TimeoutError()))
                break
        return op.finish(lambda: None)

    with pytest.raises(OutcomeUnknown):
        workshop.run(workshop.declare(pay_out, resolver=look_up(Happened("paid"))))
    workshop.lapse()
    assert (workshop.sweep_outcomes(), len(workshop.sent)) == ([SweepOutcome.FINISHED], 1)


@pytest.mark.full
def test_a_resolver_is_not_asked_about_phases(workshop, asked):
    fails = [True]

    def two(op):
        op.call("send", workshop.send("send"))
        op.phase("second", lambda: 1 / (not fails))
        return op.finish(lambda: "done")

    called = workshop.declare(two, resolver=look_up(Unknown(), asked))
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    workshop.lapse()
    fails.clear()
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert asked == []


def test_what_the_resolver_cannot_say_is_asked_again_later(workshop):
    no_resolution = "The resolver of {name!r} must return Happened, DidNotHappen or Unknown."
    said = [
        (Unknown("the clerk is at lunch"), "the clerk is at lunch"),
        (Unknown(), "the other system does not know yet"),
        (ConnectionError("card 4242"), "ConnectionError"),
        (None, no_resolution),
    ]
    answers = iter([resolution for resolution, _ in said])

    def resolver(record):
        return look_up(next(answers))(record)

    called = stale(workshop, [TimeoutError()], resolver=resolver)
    for _, reason in said:
        swept = workshop.swept()
        assert (swept.outcome, swept.reason) == (SweepOutcome.POSTPONED, reason.format(name=called.definition.name))
        assert workshop.row().held_reason == swept.reason
        assert pause(workshop) > 10
        workshop.lapse()
        workshop.change(sweep_after=timezone.now())
    assert workshop.effects == ["reserved"]


@pytest.mark.full
def test_words_of_the_other_side_that_cannot_be_stored_do_not_stop_the_others(workshop):
    said, stored = "half \ud83d, nul \0", "half \\ud83d, nul \\x00"
    stale(workshop, [TimeoutError()], resolver=look_up(Unknown(said)))
    claim = workshop.abandoned(payment(workshop, ["yes"]), ago=60)
    first, second = workshop.sweep()
    assert (first.outcome, first.reason) == (SweepOutcome.POSTPONED, stored)
    assert (second.id, second.outcome) == (claim.id, SweepOutcome.RELEASED)
    assert workshop.row().held_reason == stored
    assert pause(workshop) > 0


@pytest.mark.full
def test_the_other_side_is_asked_outside_any_transaction(workshop):
    def resolver(record):
        with transaction.atomic(using=workshop.alias, durable=True):
            return Happened("yes")

    stale(workshop, [TimeoutError()], resolver=resolver)
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]


# --- void ---


def reversed_by(workshop, *, fails=(), answers=("voided",)):
    answers = list(answers)

    def void(op, *, amount):
        def answer():
            given = answers.pop(0) if len(answers) > 1 else answers[0]
            if isinstance(given, BaseException):
                raise given
            return given

        voided = op.call("void", workshop.send("void", answer))
        op.phase("give back", lambda: workshop.effect("given back", 1 / (not fails)))
        return op.finish(lambda: {"status": voided, "amount": amount}, status=409)

    return void


def test_an_effect_is_reversed_and_the_client_hears_of_it(workshop):
    called = stale(workshop, [TimeoutError()], void=reversed_by(workshop))
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert workshop.sent == [
        ("authorise", workshop.derived_key(called, "authorise")),
        ("void", workshop.derived_key(called, "void")),
    ]
    answer = workshop.run(called, amount=5)
    assert (answer.status, answer.data) == (409, {"status": "voided", "amount": 5})
    assert workshop.effects == ["given back", "reserved"]


def test_nothing_is_reversed_when_the_other_side_may_soon_forget(workshop):
    """It would find nothing to reverse, and the client would hear that a payment was given back."""

    def pay(op, *, amount):
        op.call("authorise", workshop.send("authorise"))
        op.call("capture", workshop.send("capture", TimeoutError()))

    with pytest.raises(OutcomeUnknown):
        workshop.run(workshop.declare(pay, void=reversed_by(workshop), downstream_retention=RETENTION), amount=5)
    workshop.lapse()
    sent_ago(workshop, timedelta(hours=18, minutes=1))
    swept = workshop.swept()
    assert (swept.outcome, len(workshop.sent), workshop.effects) == (SweepOutcome.NEEDS_REVIEW, 2, [])
    assert "'authorise' is too old to be reversed" in swept.reason


@pytest.mark.wide
@pytest.mark.parametrize(
    ("answer", "outcome"),
    [("paid", SweepOutcome.NEEDS_REVIEW), (Declined(), SweepOutcome.FINISHED)],
    ids=["accepted", "declined"],
)
def test_an_old_call_with_an_answer_counts_too_if_it_took_effect(workshop, answer, outcome):
    fails = [True]

    def pay(op, *, amount):
        with suppress(Declined):
            op.call("payout", workshop.send("payout", answer))
        op.phase("note", lambda: 1 / (not fails))
        op.call("fee", workshop.send("fee", TimeoutError()))

    called = workshop.declare(pay, void=reversed_by(workshop), downstream_retention=RETENTION)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called, amount=5)
    sent_ago(workshop, timedelta(hours=19))
    fails.clear()
    with pytest.raises(OutcomeUnknown):
        workshop.run(called, amount=5)
    workshop.lapse()
    assert workshop.record(called).progress.open_call.name == "fee"
    assert workshop.sweep_outcomes() == [outcome]


@pytest.mark.wide
def test_nor_does_a_reversal_begin_that_would_change_the_books_first(workshop):
    def void(op, *, amount):
        op.phase("give back", lambda: workshop.effect("given back"))
        return op.finish(lambda: None, status=409)

    stale(workshop, [TimeoutError()], void=void, downstream_retention=RETENTION)
    sent_ago(workshop, timedelta(hours=19))
    assert (workshop.sweep_outcomes(), workshop.effects) == ([SweepOutcome.NEEDS_REVIEW], ["reserved"])


@pytest.mark.wide
def test_nor_can_one_that_was_interrupted_catch_the_refusal_of_its_call_and_finish(workshop):
    killed = [KeyboardInterrupt]

    def void(op, *, amount):
        op.phase("note", lambda: None)
        if killed:
            raise killed.pop()
        with suppress(Exception):
            op.call("void", workshop.send("void"))
        return op.finish(lambda: None, status=409)

    stale(workshop, [TimeoutError()], void=void, downstream_retention=RETENTION)
    with pytest.raises(KeyboardInterrupt):
        workshop.sweep()
    workshop.lapse()
    sent_ago(workshop, timedelta(hours=19))
    assert (workshop.sweep_outcomes(), len(workshop.sent)) == ([SweepOutcome.NEEDS_REVIEW], 1)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("answers", "outcome"),
    [(["voided"], SweepOutcome.FINISHED), ([TimeoutError(), "voided"], SweepOutcome.NEEDS_REVIEW)],
    ids=["answered", "unanswered"],
)
def test_a_reversal_that_began_in_time_ends_late_only_if_it_has_nothing_to_send(workshop, answers, outcome):
    fails = [True]
    reverse = reversed_by(workshop, fails=fails, answers=answers)

    def void(op, *, amount):
        op.call("authorise", workshop.send("authorise"))
        return reverse(op, amount=amount)

    stale(workshop, [TimeoutError()], void=void, downstream_takes_keys=True, downstream_retention=RETENTION)
    sent_ago(workshop, timedelta(hours=17))
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]
    sent_ago(workshop, timedelta(hours=2))
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    fails.clear()
    assert (workshop.sweep_outcomes(), len(workshop.sent)) == ([outcome], 3)


@pytest.mark.parametrize("takes_keys", [True, False])
def test_a_reversal_that_has_begun_goes_on_whoever_comes(workshop, takes_keys):
    """A retry that went forward from there would tell of a payment that has been given back."""
    fails = [True]
    called = stale(
        workshop, [TimeoutError(), "late"], void=reversed_by(workshop, fails=fails), downstream_takes_keys=takes_keys
    )
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]
    assert workshop.record(called).progress.compensating
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    fails.clear()
    assert workshop.run(called, amount=5).data == {"status": "voided", "amount": 5}
    assert [step for step, _ in workshop.sent] == ["authorise", "void"]
    assert workshop.effects == ["given back", "reserved"]


@pytest.mark.full
def test_a_reversal_is_not_looked_up_again(workshop, asked):
    fails = [True]
    stale(
        workshop,
        [TimeoutError()],
        void=reversed_by(workshop, fails=fails),
        resolver=look_up(DidNotHappen(), asked),
    )
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    fails.clear()
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert len(asked) == 1


@pytest.mark.wide
def test_a_reversal_that_catches_every_error_does_not_put_off_the_review_of_its_call(workshop):
    def void(op, *, amount):
        with suppress(Exception):
            op.call("void", workshop.send("void", TimeoutError()))
        return op.finish(lambda: None, status=409)

    stale(workshop, [TimeoutError()], void=void)
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    assert (workshop.sweep_outcomes(), len(workshop.sent)) == ([SweepOutcome.NEEDS_REVIEW], 2)


@pytest.mark.full
def test_a_reversal_without_an_answer_is_a_call_like_any_other(workshop):
    stale(workshop, [TimeoutError()], void=reversed_by(workshop, answers=[TimeoutError(), "voided"]))
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED]
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    assert workshop.sweep_outcomes() == [SweepOutcome.NEEDS_REVIEW]
    assert [step for step, _ in workshop.sent] == ["authorise", "void"]


@pytest.mark.full
def test_a_reversal_may_send_the_open_call_once_more_to_have_something_to_reverse(workshop):
    def void(op, *, amount):
        charge = op.call("authorise", workshop.send("authorise", "c-1"))
        op.call("void", workshop.send("void"))
        return op.finish(lambda: {"voided": charge}, status=409)

    called = stale(workshop, [TimeoutError()], void=void, downstream_takes_keys=True)
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert workshop.run(called, amount=5).data == {"voided": "c-1"}
    assert [step for step, _ in workshop.sent] == ["authorise", "authorise", "void"]


@pytest.mark.full
def test_with_that_the_reversal_has_begun(workshop):
    """Killed behind it, the operation would have gone on as if nobody had begun to reverse it."""
    killed = [KeyboardInterrupt]

    def void(op, *, amount):
        charge = op.call("authorise", workshop.send("authorise", "c-1"))
        if killed:
            raise killed.pop()
        op.call("void", workshop.send("void"))
        return op.finish(lambda: {"voided": charge}, status=409)

    called = stale(workshop, [TimeoutError()], void=void, downstream_takes_keys=True)
    with pytest.raises(KeyboardInterrupt):
        workshop.sweep()
    workshop.lapse()
    assert workshop.run(called, amount=5).data == {"voided": "c-1"}
    assert [step for step, _ in workshop.sent] == ["authorise", "authorise", "void"]


@pytest.mark.full
def test_a_void_that_is_gone_after_a_deployment_needs_review(workshop):
    fails = [True]
    called = stale(workshop, [TimeoutError()], void=reversed_by(workshop, fails=fails), downstream_takes_keys=True)
    workshop.sweep()
    workshop.redeclare(called, called.definition.function, downstream_takes_keys=True)
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    swept = workshop.swept()
    assert (swept.outcome, needs_review(workshop)) == (SweepOutcome.NEEDS_REVIEW, True)
    assert "is being reversed, and has no void any more" in swept.reason


@pytest.mark.full
def test_a_void_whose_steps_have_changed_needs_review(workshop):
    fails = [True]
    called = stale(workshop, [TimeoutError()], void=reversed_by(workshop, fails=fails))
    workshop.sweep()
    workshop.redeclare(
        called, called.definition.function, void=lambda op, *, amount: op.finish(lambda: "voided", status=409)
    )
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    swept = workshop.swept()
    assert (swept.outcome, needs_review(workshop)) == (SweepOutcome.NEEDS_REVIEW, True)
    assert "not reached any more" in swept.reason


# --- faults ---


def test_an_operation_that_this_process_does_not_know_is_tried_again_and_then_needs_review(workshop):
    called = stale(workshop, [TimeoutError()], downstream_takes_keys=True)
    registry.pop(called.definition.name)
    swept = workshop.swept()
    assert (swept.operation, swept.outcome) == (called.definition.name, SweepOutcome.POSTPONED)
    assert f"no operation {called.definition.name!r} is declared in this process" in swept.reason
    assert 0 < pause(workshop) <= 30
    workshop.lapse()
    workshop.change(sweep_after=timezone.now(), sweeps=7)
    assert workshop.sweep_outcomes() == [SweepOutcome.NEEDS_REVIEW]


def test_a_record_that_cannot_be_read_needs_review_and_does_not_stop_the_others(workshop, caplog):
    unreadable = stale(workshop, [TimeoutError()])
    broken = workshop.row().pk
    yesterday = timezone.now() - timedelta(days=1)
    workshop.change(steps=[{"name": "x", "kind": "dance"}], lease_expires_at=yesterday, sweeps=7)
    claim = workshop.abandoned(unreadable)
    assert [record.id for record in sweeping.find_stale(workshop.alias, limit=9)] == [claim.id]
    assert "cannot be read" in caplog.text
    caplog.clear()
    assert [(swept.id, swept.outcome) for swept in workshop.sweep()] == [
        (broken, SweepOutcome.NEEDS_REVIEW),
        (claim.id, SweepOutcome.RELEASED),
    ]
    assert needs_review(workshop)
    assert "cannot be read" in workshop.row().held_reason
    assert "cannot be read" in caplog.text


@pytest.mark.full
def test_nor_does_one_whose_operation_the_settings_have_become_too_small_for(workshop, settings, caplog):
    stale(workshop, [TimeoutError(), "yes"], downstream_takes_keys=True, retention=timedelta(days=7))
    claim = workshop.abandoned(payment(workshop, ["yes"]), ago=60)
    settings.IDEMPOTENCY |= {"MAX_RETENTION": timedelta(days=2)}
    assert workshop.sweep_outcomes() == [SweepOutcome.POSTPONED, SweepOutcome.RELEASED]
    assert workshop.store.find(claim.id) is None
    assert "exceeds MAX_RETENTION" in caplog.text
    settings.IDEMPOTENCY |= {"MAX_RETENTION": timedelta(days=7)}
    workshop.lapse()
    workshop.change(sweep_after=timezone.now())
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]


@pytest.mark.full
def test_an_operation_that_fails_after_its_end_is_finished(workshop, caplog):
    fails = [True]

    def late(op):
        op.phase("first", lambda: None)
        op.phase("second", lambda: 1 / (not fails))
        op.finish(lambda: "done")
        raise ValueError

    called = workshop.declare(late)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    fails.clear()
    workshop.lapse()
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert "what its operation did afterwards failed" in caplog.text
    assert workshop.run(called).data == "done"


@pytest.mark.full
def test_a_sweeper_that_is_told_to_end_ends_and_another_goes_on(workshop):
    stale(workshop, [TimeoutError()], resolver=look_up(SystemExit()))
    with pytest.raises(SystemExit):
        workshop.sweep()
    assert workshop.sweep() == []
    workshop.lapse()
    with pytest.raises(SystemExit):
        workshop.sweep()


# --- take-over ---


def test_a_suspended_owner_that_wakes_up_after_the_sweep_writes_nothing(workshop):
    """It is in its call when a sweeper takes over, sends the same and ends it."""
    called = payment(workshop, ["late"], downstream_takes_keys=True)
    swept = []
    original = workshop.send

    def send(step, answer="yes"):
        def sent(key):
            result = original(step, answer)(key)
            if not swept:
                swept.append(None)
                workshop.lapse()
                swept[0] = workshop.swept().outcome
            return result

        return sent

    workshop.send = send
    with pytest.raises(LeaseLost):
        workshop.run(called, amount=5)
    assert swept == [SweepOutcome.FINISHED]
    assert workshop.effects == ["recorded", "reserved"]
    assert workshop.sent == [("authorise", workshop.derived_key(called, "authorise"))] * 2
    assert workshop.run(called, amount=5).replayed


def test_a_sweeper_that_was_overtaken_itself_writes_nothing(workshop, rival):
    taken = []

    def resolver(record):
        taken.append(taken_over(workshop, rival))
        return Happened("yes")

    called = stale(workshop, [TimeoutError()], resolver=resolver)
    before = workshop.row()
    swept = workshop.swept()
    assert (swept.outcome, swept.reason) == (SweepOutcome.POSTPONED, "LeaseLost")
    record = workshop.record(called)
    assert (record.owner_token, record.progress.open_call.name) == (taken[0].owner_token, "authorise")
    after = workshop.row()
    assert (after.sweep_after, after.held_reason) == (before.sweep_after, before.held_reason)


@pytest.mark.full
def test_it_is_trusted_for_the_lease_of_the_settings(workshop, settings):
    settings.IDEMPOTENCY |= {"LEASE": timedelta(seconds=40)}
    left = []

    def resolver(record):
        left.append(record.lease_left)
        return Happened("yes")

    def two(op):
        op.call("send", workshop.send("send", TimeoutError()))
        op.phase("second", lambda: None)
        left.append(workshop.record(called).lease_left)
        return op.finish(lambda: None)

    called = workshop.declare(two, resolver=resolver, lease=timedelta(minutes=10))
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    workshop.lapse()
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
    assert all(0 < each <= 40 for each in left)
    assert len(left) == 2
