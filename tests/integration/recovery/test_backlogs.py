"""Many stale claims: how a sweep shares its time, widens, narrows, and notices that a system is back."""

import signal
import threading
from collections import Counter
from contextlib import suppress
from datetime import timedelta
from io import StringIO
from unittest.mock import Mock
from uuid import uuid4

import pytest
from django.core.management import CommandError, call_command
from django.db import connections
from django.db.models import F
from django.utils import timezone

from django_idempotency import tasks
from django_idempotency.claims import slots
from django_idempotency.core.errors import InProgress, OutcomeUnknown
from django_idempotency.models import Deadline
from django_idempotency.operations import Declined, NotExecuted, System
from django_idempotency.recovery import pauses, sweeping, taking, time_limit
from django_idempotency.recovery.sweeping import Sweep, SweepOutcome, help_with
from django_idempotency.schedules import CONCURRENCY_HEADER, beat_schedule
from django_idempotency.signals import RequestOutcome, counted
from django_idempotency.storage import backlog
from django_idempotency.storage.ages import SLOT_SCOPE, claims_in_flight
from django_idempotency.testing.operations import let_time_pass
from tests.support.databases.backends import SERVER, on_both_stores, on_postgres
from tests.support.databases.backlogs import copy_claim

pytestmark = pytest.mark.wide


class Clock:
    now = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def hang(self, _number):
        self.sleep(10)
        raise TimeoutError


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(sweeping, "time", clock := Clock())
    monkeypatch.setattr(taking, "time", clock)
    monkeypatch.setattr(time_limit, "time", clock)
    return clock


def stuck(workshop, payments, *, then=None, first=TimeoutError, book=dict):
    """Return a bank with so many stale payments, which from now on does what ``then`` says."""
    bank = Mock(side_effect=first, return_value="paid")

    def pay(op, number):
        with suppress(Declined):
            op.call("charge", lambda _: bank(number))
        return op.finish(book)

    begin(workshop, workshop.declare(pay, downstream_takes_keys=True), payments)
    bank.reset_mock()
    bank.side_effect = then
    return bank


def begin(workshop, called, payments):
    for number in range(payments):
        workshop.key = str(uuid4())
        with pytest.raises(OutcomeUnknown):
            workshop.run(called, number=number)
    let_time_pass(workshop.alias, timedelta(minutes=1))


def run(workshop, seconds=60, **options):
    return Counter(swept.outcome.value for swept in Sweep(workshop.alias, seconds, **options).run())


def pause_all(workshop, sweeps=8):
    workshop.change(sweeps=sweeps, sweep_after=timezone.now() + timedelta(hours=1))


class TestSharingTime:
    @pytest.mark.parametrize("seconds", [60, 5], ids=["in time", "after the deadline"])
    def test_a_healthy_system_waits_for_one_time_out_of_another(self, workshop, clock, seconds):
        stuck(workshop, 8, then=clock.hang)
        paid_at = []
        stuck(workshop, 3, then=lambda _: paid_at.append(clock.now))
        run(workshop, seconds)
        assert paid_at == [10, 10, 10]

    def test_a_claim_that_falls_due_during_a_sweep_gets_its_attempt(self, workshop, clock):
        stuck(workshop, 8, then=clock.hang)
        claims = Sweep(workshop.alias, 60).run()
        next(claims)
        stuck(workshop, 1, first=NotExecuted)
        assert next(claims).outcome is SweepOutcome.FINISHED

    def test_old_claims_that_hang_do_not_hold_up_newer_ones_of_their_system(self, workshop, clock):
        bank = stuck(workshop, 10, then=lambda number: clock.hang(number) if number < 7 else "paid")
        run(workshop)
        assert [call.args[0] for call in bank.call_args_list[:4]] == [0, 9, 8, 7]

    def test_the_outbox_gets_as_much_time_as_a_system_that_hangs(self, workshop, clock, monkeypatch):
        def send_for_ever(_alias, should_stop):
            while not should_stop():
                clock.sleep(1)
            return Counter()

        monkeypatch.setattr(sweeping, "send_due", send_for_ever)
        stuck(workshop, 8, then=clock.hang)
        assert (run(workshop), clock.now) == ({"postponed": 3}, 60)

    def test_a_database_waits_only_for_the_share_of_one_whose_system_hangs(self, workshop, clock, lab, settings):
        stuck(workshop, 8, then=clock.hang)
        other = lab.session()
        settings.IDEMPOTENCY = {"DATABASES": (workshop.alias, other)}
        assert tasks.sweep()[workshop.alias] == {"postponed": 3}


class TestWidth:
    def test_each_answer_doubles_the_work_up_to_the_bound(self, workshop):
        start, widths = Mock(return_value=True), []
        stuck(workshop, 12, then=lambda _: widths.append(1 + start.call_count))
        run(workshop, concurrency=8, start_helper=start)
        assert widths[:4] == [1, 2, 4, 8]

    @pytest.mark.parametrize(("failure", "attempts"), [(TimeoutError, 3), (NotExecuted, 1)])
    def test_a_system_that_fails_loses_its_helper_and_gets_no_other(self, workshop, clock, failure, attempts):
        bank, start = stuck(workshop, 8), Mock(return_value=True)
        claims = Sweep(workshop.alias, 60, 8, start).run()
        next(claims)
        bank.side_effect = failure
        assert len(list(help_with(*start.call_args.args))) == attempts
        assert (len(list(claims)), start.call_count) == (7 - attempts, 1)

    def test_single_errors_neither_end_a_helper_nor_stop_the_doubling(self, workshop):
        start = Mock(return_value=True)
        stuck(workshop, 16, then=[TimeoutError, "paid"] * 8)
        claims = Sweep(workshop.alias, 60, 8, start).run()
        for _ in range(6):
            next(claims)
        assert start.call_count == 7
        assert len(list(help_with(*start.call_args.args))) == 10

    def test_calls_that_are_given_up_do_not_count_as_answers(self, workshop):
        stuck(workshop, 4, first=NotExecuted)
        let_time_pass(workshop.alias, timedelta(hours=1))
        start = Mock()
        assert run(workshop, concurrency=8, start_helper=start) == {"finished": 4}
        start.assert_not_called()

    def test_an_answer_starts_no_helper_if_the_next_system_hangs(self, workshop):
        card, bank = Mock(side_effect=TimeoutError, return_value=1), System("bank")

        def pay(op, number):
            op.call("charge", card)
            op.call("payout", Mock(side_effect=TimeoutError), system=bank)

        begin(workshop, workshop.declare(pay, downstream_takes_keys=True, systems=[bank]), 4)
        card.side_effect = None
        start = Mock()
        assert run(workshop, concurrency=8, start_helper=start) == {"postponed": 4}
        start.assert_not_called()

    def test_after_a_rate_limit_the_same_sweep_goes_on_and_widens(self, workshop, clock):
        stuck(workshop, 8, then=[NotExecuted(retry_after=2)] * 2 + ["paid"] * 6)
        start = Mock()
        assert run(workshop, concurrency=8, start_helper=start) == {"postponed": 2, "finished": 6}
        assert (round(clock.now), start.call_count) == (3, 2)


def declare_at_bank(workshop, bank, **options):
    def pay(op, number):
        with suppress(Declined):
            op.call("charge", lambda _: bank(options), system=System("bank"))
        return op.finish(dict)

    return workshop.declare(pay, downstream_takes_keys=True, systems=[System("bank")], **options)


@on_both_stores
class TestDeadlines:
    @pytest.mark.parametrize("by_helper", [False, True])
    def test_the_nearest_deadline_goes_ahead_of_an_older_backlog(self, workshop, by_helper):
        bank = Mock(side_effect=TimeoutError, return_value="paid")
        begin(workshop, declare_at_bank(workshop, bank), 10)
        bank.side_effect = NotExecuted
        soon, later = {"give_up_after": timedelta(minutes=10)}, {"give_up_after": timedelta(hours=1)}
        for options in (later, soon, later):
            begin(workshop, declare_at_bank(workshop, bank, **options), 1)
        bank.reset_mock(side_effect=True)
        if by_helper:
            list(help_with(sweeping.Assignment(workshop.alias, "system:bank", 0.0, 60)))
        else:
            run(workshop)
        assert [call.args[0] for call in bank.mock_calls] == [soon, later, later] + [{}] * 10

    def test_checkouts_that_their_clients_have_finished_do_not_hide_one_that_waits(self, workshop, monkeypatch):
        monkeypatch.setattr(backlog, "_URGENT_AT_ONCE", 1)
        bank = Mock(side_effect=NotExecuted, return_value="paid")
        begin(workshop, declare_at_bank(workshop, bank, give_up_after=timedelta(days=1)), 1)
        begin(workshop, retried := declare_at_bank(workshop, bank), 1)
        bank.side_effect = [None, NotExecuted, None]
        workshop.run(retried, number=0)
        begin(workshop, declare_at_bank(workshop, bank, give_up_after=timedelta(hours=1)), 1)
        workshop.sweep(limit=1)
        bank.assert_called_with({"give_up_after": timedelta(hours=1)})
        assert bank.call_count == 5

    def test_a_sweep_deletes_the_deadlines_that_have_passed(self, workshop):
        bank = Mock(side_effect=NotExecuted)
        begin(workshop, declare_at_bank(workshop, bank), 1)
        begin(workshop, declare_at_bank(workshop, bank, give_up_after=timedelta(days=1)), 1)
        let_time_pass(workshop.alias, timedelta(hours=1))
        workshop.sweep()
        assert Deadline.objects.using(workshop.alias).get().id == workshop.row().id

    def test_without_the_table_of_deadlines_a_call_is_finished_and_the_log_says_so(self, workshop, caplog):
        def rename(old, new):
            with connections[workshop.alias].cursor() as cursor:
                cursor.execute(f"ALTER TABLE {old} RENAME TO {new}")

        rename("idempotency_deadline", "out_of_reach")
        try:
            with pytest.raises(OutcomeUnknown):
                workshop.run(declare_at_bank(workshop, Mock(side_effect=[NotExecuted, "paid"])), number=0)
            workshop.lapse()
            assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]
        finally:
            rename("out_of_reach", "idempotency_deadline")
        assert "Near deadlines may not go first" in caplog.text

    def test_urgent_keys_that_are_always_turned_away_do_not_block_the_backlog(self, workshop):
        bank = Mock(side_effect=TimeoutError)
        begin(workshop, declare_at_bank(workshop, bank), 3)
        bank.side_effect = NotExecuted
        begin(workshop, declare_at_bank(workshop, bank, give_up_after=timedelta(hours=1)), 3)

        def throttle_one_account(options):
            if options:
                raise NotExecuted(retry_after=600)

        bank.side_effect = throttle_one_account
        swept = help_with(sweeping.Assignment(workshop.alias, "system:bank", 0.0, 60))
        assert [each.outcome.value for each in swept] == ["postponed", "finished"] * 3

    def test_status_says_how_many_calls_will_be_given_up_and_each_is_counted_then(self, workshop):
        def status():
            with suppress(CommandError):
                call_command("idempotency", "status", stdout=(out := StringIO()))
            return out.getvalue()

        bank = Mock(side_effect=NotExecuted)
        begin(workshop, declare_at_bank(workshop, bank), 2)
        begin(workshop, declare_at_bank(workshop, bank, give_up_after=timedelta(hours=1)), 1)
        assert "within five minutes, unless they get through: 2." in status()
        heard = []

        def hear(endpoint, **_):
            heard.append(endpoint)

        counted.connect(hear, sender=RequestOutcome.GIVEN_UP)
        let_time_pass(workshop.alias, timedelta(hours=1))
        assert run(workshop) == {"finished": 3}
        assert len(heard) == 3


@pytest.mark.full
@pytest.mark.parametrize("backend", [SERVER], indirect=True)
def test_150_checkouts_are_paid_before_the_2850_renewals_among_which_they_wait(workshop):
    bank = Mock(side_effect=NotExecuted, return_value="paid")
    five_minutes = {"give_up_after": timedelta(minutes=5)}
    checkout = declare_at_bank(workshop, bank, **five_minutes)
    renewal = declare_at_bank(workshop, bank, give_up_after=timedelta(days=1))
    for number in range(150):
        for called in (checkout, renewal):
            workshop.key = str(uuid4())
            with pytest.raises(OutcomeUnknown):
                workshop.run(called, number=number)
        copy_claim(workshop.alias, workshop.record(renewal).id, workshop.derived_key(renewal, "charge"), 18)
    workshop.change(lease_expires_at=F("lease_expires_at") - timedelta(seconds=2))
    Deadline.objects.using(workshop.alias).update(due_at=F("due_at") - 2)
    assert backlog.count_due(workshop.alias, "system:bank", limit=9999) == 3000
    bank.reset_mock(side_effect=True)
    workshop.sweep(limit=150)
    assert [call.args[0] for call in bank.mock_calls] == [five_minutes] * 150


class TestPauses:
    def test_one_sweep_finishes_all_paused_claims_of_a_system_that_is_back(self, workshop):
        stuck(workshop, 15)
        pause_all(workshop)
        assert run(workshop) == {"finished": 15}

    def test_a_rate_limit_at_the_early_attempt_does_not_end_the_sweep(self, workshop, clock):
        stuck(workshop, 12, then=[NotExecuted(retry_after=1)] + ["paid"] * 11)
        pause_all(workshop)
        assert run(workshop) == {"postponed": 1, "finished": 11}

    def test_a_system_that_is_still_down_gets_one_early_attempt_which_hastens_no_review(self, workshop):
        stuck(workshop, 12, then=TimeoutError)
        pause_all(workshop, sweeps=40)
        assert run(workshop) == {"postponed": 1}
        workshop.change(claimed_at=timezone.now() - timedelta(days=1))
        assert run(workshop) == {"needs_review": 1}

    def test_a_single_paused_claim_is_left_alone_for_five_minutes_while_others_succeed(self, workshop):
        stuck(workshop, 2)
        claims = claims_in_flight(workshop.alias)
        claims.filter(key=workshop.key).update(sweeps=8, sweep_after=timezone.now() + timedelta(hours=1))
        assert [run(workshop), run(workshop)] == [{"finished": 1}, {}]
        let_time_pass(workshop.alias, timedelta(minutes=5))
        assert run(workshop) == {"finished": 1}

    def test_claims_that_fail_in_their_own_code_keep_their_pauses(self, workshop):
        stuck(workshop, 10, first=None, book=lambda: 1 / 0)
        pause_all(workshop)
        pauses.end_some(workshop.alias, *backlog.find_paused_systems(workshop.alias))
        assert run(workshop) == {}

    def test_retry_after_holds_for_a_call_in_doubt_although_its_system_is_back(self, workshop):
        bank = Mock(side_effect=[TimeoutError, NotExecuted(retry_after=600), "paid"])
        called = workshop.declare(
            lambda op, number: op.call("charge", bank) and op.finish(dict), downstream_takes_keys=True
        )
        begin(workshop, called, 1)
        (system,) = backlog.find_due_systems(workshop.alias)
        assert run(workshop) == {"postponed": 1}
        let_time_pass(workshop.alias, timedelta(minutes=8))
        pauses.end_some(workshop.alias, system)
        assert run(workshop) == {}
        with pytest.raises(InProgress):
            workshop.run(called, number=0)
        let_time_pass(workshop.alias, timedelta(minutes=3))
        assert run(workshop) == {"finished": 1}


@on_postgres
class TestThreads:
    def sweep(self, workshop, *arguments, when_all_call=lambda: None):
        """Sweep 12 payments. After two answers, the bank waits until four threads call it at once."""
        together, used = threading.Barrier(4, timeout=20), set()

        def answer(_number):
            is_main = threading.current_thread() is threading.main_thread()
            if is_main and next(first_answers, False):
                return
            if connections[workshop.alias] not in used:
                used.add(connections[workshop.alias])
                if len(used) <= 4:
                    together.wait()
                    if is_main:
                        when_all_call()
                    together.wait()

        first_answers = iter([True, True])
        bank = stuck(workshop, 12, then=answer)
        call_command("idempotency", "sweep", "--concurrency=4", *arguments, stdout=(out := StringIO()))
        assert [each.connection for each in used - {connections[workshop.alias]}] == [None] * 3
        assert f": {bank.call_count} finished\n" in out.getvalue()
        return bank.call_count

    def test_threads_finish_each_claim_once_and_close_their_connections(self, workshop):
        assert self.sweep(workshop) == 12

    def test_the_limit_holds_for_all_threads_together(self, workshop):
        assert self.sweep(workshop, "--limit=7") == 7

    def test_after_sigterm_each_thread_ends_with_its_claim(self, workshop):
        assert self.sweep(workshop, "--forever", when_all_call=lambda: signal.raise_signal(signal.SIGTERM)) == 6


class TestCeleryMessages:
    """The test delivers the messages, in the orders that a broker produces only by chance."""

    @pytest.fixture(autouse=True)
    def sent(self, monkeypatch):
        self.messages = []
        monkeypatch.setattr(tasks.sweep, "apply_async", lambda **message: self.messages.append(message))
        monkeypatch.setitem(tasks.sweep.app.conf, "CELERY_TASK_ALWAYS_EAGER", False)

    def deliver(self, message=None, **request):
        entry = beat_schedule(sweep_concurrency=3)["idempotency-sweep"]
        message = message or {"kwargs": entry["kwargs"], **entry["options"]}
        tasks.sweep.push_request(called_directly=False, headers=message.get("headers"), **request)
        try:
            (counted,) = tasks.sweep.run(**message["kwargs"]).values()
        finally:
            tasks.sweep.pop_request()
        return counted

    def test_helpers_keep_the_route_and_limits_of_the_sweep(self, workshop):
        stuck(workshop, 3)
        self.deliver(delivery_info={"exchange": "", "routing_key": "low", "priority": 0}, timelimit=(900, 891))
        expected = {"queue": "low", "priority": 0, "time_limit": 900, "soft_time_limit": 891, "expires": 120}
        assert {name: self.messages[0][name] for name in expected} == expected

    @pytest.mark.parametrize(("limit", "finished", "helpers"), [(None, 8, 2), (1000, 8, 0), (5, 5, 0)])
    def test_only_a_sweep_without_a_limit_starts_helpers(self, workshop, limit, finished, helpers):
        stuck(workshop, 8)
        counted = self.deliver({"kwargs": {"limit": limit}, "headers": {CONCURRENCY_HEADER: 3}})
        assert (counted, len(self.messages)) == ({"finished": finished}, helpers)

    def test_lost_messages_count_against_the_bound_until_their_lease_ends(self, workshop):
        stuck(workshop, 8)
        assert (self.deliver(), len(self.messages)) == ({"finished": 8}, 2)
        stuck(workshop, 8)  # A minute passes.
        assert (self.deliver()["finished"], len(self.messages)) == (8, 4)
        assert self.deliver(self.messages[0]) == {}

    def test_a_repeated_message_starts_no_second_helper(self, workshop):
        bank = stuck(workshop, 6, then=["paid", SystemExit])
        with pytest.raises(SystemExit):
            self.deliver()
        repeats = []
        bank.side_effect = lambda _: repeats.append(self.deliver(self.messages[0]))
        assert (self.deliver(self.messages[0]), repeats) == ({"finished": 4}, [{}] * 4)
        assert not claims_in_flight(workshop.alias).filter(scope=SLOT_SCOPE).exists()

    def test_a_sweep_leaves_the_claims_to_an_earlier_one_unless_that_hangs(self, workshop):
        stuck(workshop, 1)
        slots.take_slot(workshop.alias, 0)
        assert self.deliver() == {}
        workshop.change(claimed_at=timezone.now() - timedelta(minutes=3))
        assert self.deliver() == {"finished": 1}

    def test_a_sweep_that_runs_out_of_time_sends_its_successor(self, workshop, clock):
        stuck(workshop, 8, then=clock.hang)
        assert self.deliver() == {"postponed": 6}
        assert (self.deliver(self.messages.pop()), self.messages) == ({"postponed": 2}, [])

    def test_neither_a_sweep_nor_its_helper_takes_a_key_whose_call_the_time_limit_would_cut(self, workshop, clock):
        stuck(workshop, 8, then=lambda _: clock.sleep(9))
        assert self.deliver(timelimit=(30, 25)) == {"finished": 2}
        helper, *_, successor = self.messages
        assert self.deliver(helper, timelimit=(30, 25)) == {"finished": 2}
        assert self.deliver(successor, timelimit=(30, 25)) == {"finished": 2}

    def test_a_later_call_that_does_not_fit_is_left_to_the_next_sweep(self, workshop, clock):
        bank = Mock(side_effect=NotExecuted)

        def pay(op, number):
            for step in ("authorise", "capture", "payout"):
                op.call(step, bank)
            return op.finish(dict)

        begin(workshop, workshop.declare(pay), 1)
        bank.side_effect = lambda _: clock.sleep(9)
        assert (self.deliver(timelimit=(30, 25)), clock.now) == ({"postponed": 1}, 18)
        let_time_pass(workshop.alias, timedelta(minutes=1))
        assert (self.deliver(timelimit=(30, 25)), clock.now) == ({"finished": 1}, 27)

    def test_a_system_whose_time_out_uses_up_a_task_goes_last_in_the_next_one(self, workshop, clock):
        stuck(workshop, 4, then=clock.hang)
        stuck(workshop, 3)
        assert self.deliver(timelimit=(30, 20)) == {"postponed": 1}
        assert self.deliver(self.messages.pop(), timelimit=(30, 20)) == {"finished": 3, "postponed": 1}

    def test_if_no_call_fits_each_task_makes_one_and_the_log_says_so(self, workshop, clock, caplog):
        stuck(workshop, 2)
        assert self.deliver(timelimit=(8, 5)) == {"finished": 1}
        assert self.deliver(self.messages.pop(), timelimit=(8, 5)) == {"finished": 1}
        assert caplog.text.count("has a time limit of 5 seconds, but a call may take 10 seconds") == 1

    def test_an_eager_sweep_sends_nothing(self, workshop):
        stuck(workshop, 4)
        assert (self.deliver(is_eager=True), self.messages) == ({"finished": 4}, [])

    @on_postgres
    @pytest.mark.parametrize(("in_thread", "helpers"), [(False, 3), (True, 0)])
    def test_by_default_only_a_pool_of_processes_starts_helpers(self, workshop, monkeypatch, in_thread, helpers):
        stuck(workshop, 8)
        monkeypatch.setattr(threading, "main_thread", object if in_thread else threading.current_thread)
        assert (self.deliver({"kwargs": {}}), len(self.messages)) == ({"finished": 8}, helpers)

    def test_a_broker_that_is_down_does_not_stop_the_sweep(self, workshop, monkeypatch):
        stuck(workshop, 8)
        monkeypatch.setattr(tasks.sweep, "apply_async", send := Mock(side_effect=OSError))
        assert (self.deliver(), send.call_count) == ({"finished": 8}, 2)


@pytest.mark.parametrize("wrong", [0, "8", 2.5, True])
def test_a_wrong_sweep_concurrency_is_refused(wrong):
    with pytest.raises(ValueError, match="at least 1"):
        beat_schedule(sweep_concurrency=wrong)
