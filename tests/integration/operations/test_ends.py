"""What the database knows when somebody else does not: lost COMMITs, lost connections, lost leases."""

from __future__ import annotations

from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from unittest.mock import Mock

import pytest
from django.db import DatabaseError, IntegrityError, OperationalError, connections, transaction

from django_idempotency import BodyCodec
from django_idempotency.claims.claim import HandlerResult, current_claim
from django_idempotency.core.errors import (
    Held,
    InProgress,
    LeaseLost,
    OutcomeUnknown,
    StoreUnavailable,
    TransactionConflict,
)
from django_idempotency.core.states import Sealing, State
from django_idempotency.operations import DidNotHappen, MisusedOperation
from django_idempotency.recovery.display import describe_steps
from django_idempotency.recovery.sweeping import SweepOutcome
from django_idempotency.storage import store_for
from tests.support.backends import on_mariadb, on_postgres, on_sqlite
from tests.support.keys import CREATED
from tests.support.workshops import break_connection, commits, taken_over

pytestmark = pytest.mark.wide

# --- the COMMIT of a phase ---


def two_phases(workshop, around, which):
    """The COMMIT of one of two phases and an end goes through ``around``."""

    def step(op, name):
        with around() if name == which else nullcontext():
            if name == "end":
                return op.finish(partial(workshop.effect, name, "done"))
            return op.phase(name, partial(workshop.effect, name, name))

    def two(op):
        return [step(op, name) for name in ("first", "second", "end")][-1]

    return workshop.declare(two)


@pytest.mark.parametrize("which", ["first", "end"])
def test_a_commit_whose_answer_was_lost_is_no_failure(workshop, which):
    called = two_phases(workshop, lambda: commits(workshop.alias, really=True), which)
    assert workshop.run(called).data == "done"
    assert workshop.effects == ["end", "first", "second"]
    assert workshop.run(called).replayed


def test_the_hooks_of_such_a_commit_run(workshop):
    ran = []

    def pay(op):
        with commits(workshop.alias, really=True):
            op.phase("reserve", lambda: transaction.on_commit(lambda: ran.append("hook"), using=workshop.alias))
        return op.finish(lambda: "done")

    assert workshop.run(workshop.declare(pay)).data == "done"
    assert ran == ["hook"]


@pytest.mark.full
def test_a_hook_that_fails_behind_the_commit_is_no_failure(workshop, caplog):
    ran = []

    def step(take, name):
        def act():
            transaction.on_commit(lambda: 1 / 0, using=workshop.alias)
            transaction.on_commit(lambda: ran.append(name), using=workshop.alias)
            return workshop.effect(name, "done")

        return take(act)

    def hooked(op):
        step(partial(op.phase, "first"), "first")
        return step(op.finish, "end")

    called = workshop.declare(hooked)
    assert workshop.run(called).data == "done"
    assert workshop.effects == ["end", "first"]
    assert ran == ["first", "end"]
    assert caplog.text.count("An on_commit hook failed") == 2


def test_a_first_phase_that_was_not_committed_frees_the_key(workshop):
    called = two_phases(workshop, lambda: commits(workshop.alias, really=False), "first")
    with pytest.raises(OperationalError):
        workshop.run(called)
    assert workshop.record(called) is None
    assert workshop.effects == []


def test_an_end_that_was_not_committed_is_held_and_gone_on_with(workshop):
    broken = [partial(commits, workshop.alias, really=False)]
    called = two_phases(workshop, lambda: broken.pop()() if broken else nullcontext(), "end")
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    assert workshop.effects == ["first", "second"]
    workshop.lapse()
    assert workshop.run(called).data == "done"
    assert workshop.effects == ["end", "first", "second"]


@pytest.mark.full
def test_a_commit_that_the_database_refuses_does_not_count_as_done(workshop):
    """The operation goes on after the error; the phase must not be recorded with its next step."""

    def branching(op):
        try:
            with commits(workshop.alias, really=False, error=IntegrityError("a deferred constraint")):
                op.phase("reserve", partial(workshop.effect, "reserved"))
        except IntegrityError:
            op.phase("apologise", partial(workshop.effect, "sorry"))
        names = [step.name for step in workshop.record(called).progress.steps]
        return op.finish(lambda: names)

    called = workshop.declare(branching)
    assert workshop.run(called).data == ["apologise"]
    assert workshop.effects == ["sorry"]


@pytest.mark.full
def test_a_lost_answer_is_held_while_the_database_cannot_be_asked(workshop, monkeypatch):
    def lost():
        for method in ("find", "release", "hold"):
            monkeypatch.setattr(type(workshop.store), method, Mock(side_effect=OperationalError))
        return commits(workshop.alias, really=True)

    called = two_phases(workshop, lost, "first")
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    monkeypatch.undo()
    assert workshop.record(called).progress.recovery_point == "first"


@contextmanager
def unanswerable(workshop, monkeypatch):
    """A COMMIT succeeds and its answer is lost, while the database cannot be asked."""
    with commits(workshop.alias, really=True), monkeypatch.context() as patched:
        patched.setattr(type(workshop.store), "find", Mock(side_effect=OperationalError))
        yield


def in_progress(workshop, _monkeypatch):
    """A connection breaks while its COMMIT goes on: at the look-up it is not done yet."""
    return commits(workshop.alias, really=False)


def interrupted(workshop, _monkeypatch):
    """The process is told to end between a COMMIT and what follows it."""
    return commits(workshop.alias, really=True, error=KeyboardInterrupt())


@pytest.mark.parametrize(("lost", "then"), [(unanswerable, "again"), (in_progress, "another"), (interrupted, "end")])
def test_nothing_is_built_on_a_commit_that_nobody_knows_the_end_of(workshop, monkeypatch, lost, then):
    """The operation swallows that error. Going on as if nothing were committed, it would do the phase a second time, or
    answer that it was not done."""

    def swallowing(op):
        with suppress(Exception, KeyboardInterrupt), lost(workshop, monkeypatch):
            op.phase("reserve", partial(workshop.effect, "reserved"))
        if then == "again":
            op.phase("reserve", partial(workshop.effect, "reserved"))
        if then == "another":
            op.phase("apologise", partial(workshop.effect, "sorry"))
        return op.finish(lambda: "nothing happened", status=409)

    called = workshop.declare(swallowing)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    if lost is in_progress:
        # Nothing was committed after all, and nothing stands where that was found out: by the write that waits for it.
        assert (workshop.effects, workshop.record(called)) == ([], None)
    else:
        assert workshop.effects == ["reserved"]
        assert workshop.record(called).progress.recovery_point == "reserve"
        assert "it is unknown whether the COMMIT of the phase 'reserve' succeeded" in workshop.row().held_reason


@pytest.mark.full
def test_nor_by_a_second_run_of_it(workshop, monkeypatch):
    lost = [unanswerable]

    def pay(op):
        with lost.pop()(workshop, monkeypatch) if lost else nullcontext():
            op.phase("reserve", partial(workshop.effect, "reserved"))
        return op.finish(lambda: "done")

    pay = workshop.declare(pay)

    def again(_op):
        with suppress(OutcomeUnknown):
            return pay()
        return pay()

    called = workshop.declare(again)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    assert workshop.effects == ["reserved"]


@pytest.mark.full
def test_a_step_in_a_hook_behind_the_commit_is_refused(workshop, caplog):
    """The phase is committed, and not yet among the steps that the next one is recorded with."""

    def reserve(op):
        transaction.on_commit(lambda: op.call("notify", workshop.send("notify")), using=workshop.alias)
        return workshop.effect("reserved")

    def pay(op):
        op.phase("reserve", partial(reserve, op))
        op.call("authorise", workshop.send("authorise"))
        names = [step.name for step in workshop.record(called).progress.steps]
        return op.finish(lambda: names)

    called = workshop.declare(pay)
    assert workshop.run(called).data == ["reserve", "authorise"]
    assert [step for step, _ in workshop.sent] == ["authorise"]
    assert "An on_commit hook failed" in caplog.text


@pytest.mark.full
@pytest.mark.parametrize("which", ["phase", "end"])
def test_without_autocommit_nothing_is_taken_for_committed(workshop, which):
    def careless(op):
        connections[workshop.alias].set_autocommit(False)
        if which == "phase":
            op.phase("reserve", partial(workshop.effect, "reserved"))
        return op.finish(partial(workshop.effect, "done"))

    called = workshop.declare(careless)
    try:
        with pytest.raises(MisusedOperation, match="Autocommit was switched off"):
            workshop.run(called)
    finally:
        connections[workshop.alias].rollback()
        connections[workshop.alias].set_autocommit(True)
    assert workshop.effects == []


@pytest.mark.full
def test_an_answer_that_was_sealed_without_anybody_knowing_is_found_at_the_end(workshop, monkeypatch):
    """The look-up fails right after the COMMIT, and works when the view ends: what is sent is the answer."""
    codec = BodyCodec(pack=lambda body: body[::-1], unpack=lambda stored: stored[::-1])
    keys = []

    def only(op):
        keys.append(current_claim.get())
        with monkeypatch.context() as patched:
            patched.setattr(type(workshop.store), "find", Mock(side_effect=OperationalError))
            with commits(workshop.alias, really=True):
                return op.finish(lambda: {"a": 1})

    called = workshop.declare(only, body_codec=codec)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    (key,) = keys
    assert key.finish(HandlerResult(503, Mock(), OutcomeUnknown())).body == b'{"a":1}'
    assert workshop.run(called).data == {"a": 1}


# --- a connection that breaks while a call lasts ---


@on_postgres
def test_an_answer_is_not_lost_with_the_connection_that_broke_meanwhile(workshop):
    called = workshop.declare(
        lambda op: op.finish(partial(workshop.effect, op.call("send", workshop.send("send", breaking(workshop))))),
        name="tests.breaking",
    )
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    assert workshop.run(called).status == 201
    assert workshop.effects == ["answer"]
    assert len(workshop.sent) == 1


def breaking(workshop):
    def answer():
        break_connection(workshop.alias)
        return "answer"

    return answer


@on_postgres
@pytest.mark.parametrize("moment", ["after a commit", "between steps", "before_call_started", "in a call"])
def test_no_step_runs_on_a_connection_that_does_not_know_the_tenant(workshop, moment, monkeypatch):
    ahead, seen, connection = {moment}, set(), connections[workshop.alias]

    def reach(now, *_):
        if now in ahead:
            ahead.clear()
            (connection if now == "after a commit" else connection.connection).close()

    def ask(question="SELECT current_setting('tests.tenant', true)"):
        with connection.cursor() as cursor:
            seen.add(cursor.execute(question).fetchone()[0])

    def pay(op):
        ask("SELECT set_config('tests.tenant', 'acme', false)")
        with suppress(OutcomeUnknown):
            op.phase("first", lambda: transaction.on_commit(lambda: reach("after a commit"), using=workshop.alias))
            reach("between steps")
            op.call("send", workshop.send("send", lambda: [ask(), reach("in a call")]))
            ask()
        return op.finish(ask)

    for module in ("claims.phased", "operations.calls"):
        monkeypatch.setattr(f"django_idempotency.{module}.hit_failpoint", reach)
    called = workshop.declare(pay)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    assert workshop.run(called).status == 201
    assert (seen, len(workshop.sent)) == ({"acme"}, 1)


@on_postgres
def test_a_sweeper_goes_on_if_its_connection_broke_while_the_resolver_asked(workshop):
    def pay(op):
        op.call("send", workshop.send("send", "yes" if workshop.sent else TimeoutError()))
        return op.finish(partial(workshop.effect, "booked"))

    def resolve(record):
        break_connection(workshop.alias)
        return DidNotHappen()

    with pytest.raises(OutcomeUnknown):
        workshop.run(workshop.declare(pay, downstream_takes_keys=True, resolver=resolve))
    workshop.lapse()
    workshop.sweep()
    assert workshop.effects == ["booked"]


@pytest.mark.full
@on_postgres
def test_a_key_is_freed_over_a_connection_that_broke_before(workshop):
    def failing(op):
        break_connection(workshop.alias)
        raise ZeroDivisionError

    called = workshop.declare(failing)
    with pytest.raises(ZeroDivisionError):
        workshop.run(called)
    assert workshop.record(called) is None


@pytest.mark.wide
def test_a_number_in_an_error_of_the_project_is_not_recorded(workshop):
    """Only that of a database driver is a code."""

    def refuse_card():
        raise IntegrityError from KeyError(4111111111111111)

    def pay(op):
        op.call("send", workshop.send("send"))
        return op.finish(refuse_card)

    with pytest.raises(OutcomeUnknown):
        workshop.run(workshop.declare(pay))
    assert workshop.row().held_reason == "KeyError"


def test_an_answer_that_cannot_be_recorded_is_held(workshop, monkeypatch):
    def ask(op):
        def answer():
            monkeypatch.setattr(type(workshop.store), "advance", Mock(side_effect=OperationalError))
            return "yes"

        return op.call("send", workshop.send("send", answer))

    called = workshop.declare(ask, downstream_takes_keys=True)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    monkeypatch.undo()
    assert workshop.record(called).progress.open_call.name == "send"
    assert workshop.row().held_reason == "OperationalError"


def test_nothing_is_sent_where_it_cannot_be_announced(workshop, monkeypatch):
    called = workshop.declare(lambda op: op.call("send", workshop.send("send")), name="tests.mute")
    monkeypatch.setattr(type(workshop.store), "advance", Mock(side_effect=OperationalError))
    with pytest.raises(OperationalError):
        workshop.run(called)
    assert workshop.sent == []
    assert workshop.record(called) is None


def test_a_database_that_is_gone_leaves_the_key_to_its_lease(workshop, monkeypatch):
    def ask(op):
        op.phase("first", lambda: None)
        for method in ("advance", "find", "release", "hold"):
            monkeypatch.setattr(type(workshop.store), method, Mock(side_effect=OperationalError))
        return op.call("send", workshop.send("send"))

    called = workshop.declare(ask)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    monkeypatch.undo()
    assert workshop.record(called).state is State.IN_FLIGHT
    assert workshop.row().held_reason is None
    with pytest.raises(InProgress):
        workshop.run(called)


@pytest.mark.full
def test_that_a_key_cannot_be_marked_as_held_is_no_other_answer(workshop, monkeypatch, caplog):
    monkeypatch.setattr(type(workshop.store), "hold", Mock(side_effect=OperationalError))
    called = workshop.declare(lambda op: op.call("send", workshop.send("send", TimeoutError())), name="tests.unmarked")
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    assert "could not be marked as held; its lease ends by itself" in caplog.text


@pytest.mark.full
def test_a_key_that_cannot_be_freed_though_nothing_began_is_held(workshop, monkeypatch):
    def failing(op):
        raise ZeroDivisionError

    called = workshop.declare(failing)
    monkeypatch.setattr(type(workshop.store), "release", Mock(side_effect=OperationalError))
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    monkeypatch.undo()
    workshop.lapse()
    with pytest.raises(ZeroDivisionError):
        workshop.run(called)
    assert workshop.record(called) is None


# --- errors of the database in a phase ---


@pytest.mark.full
@on_postgres
def test_a_rival_in_the_first_phase_is_worth_a_repetition(workshop):
    def wait():
        workshop._ask("SET LOCAL statement_timeout = '20ms'")
        workshop._ask("SELECT pg_sleep(9)")

    called = workshop.declare(lambda op: op.phase("first", wait), name="tests.slow")
    with pytest.raises(TransactionConflict):
        workshop.run(called)
    assert workshop.record(called) is None


@on_sqlite
def test_so_is_another_writer_of_sqlite(workshop, rival):
    def pay(op):
        with rival.atomic():
            op.phase("first", partial(workshop.effect, "first"))

    called = workshop.declare(pay)
    with pytest.raises(TransactionConflict):
        workshop.run(called)
    assert workshop.record(called) is None


@on_postgres
def test_a_swallowed_database_error_in_a_phase_undoes_it(workshop):
    def swallowing(op):
        def act():
            workshop.effect("before")
            try:
                workshop._ask("SELECT 1 / 0")
            except DatabaseError:
                return "fine"

        return op.phase("first", act)

    called = workshop.declare(swallowing)
    with pytest.raises(DatabaseError):
        workshop.run(called)
    assert workshop.effects == []
    assert workshop.record(called) is None


@pytest.mark.full
@on_postgres
def test_a_constraint_that_speaks_at_the_commit_is_the_operations_own_error(workshop):
    workshop._ask("CREATE TABLE IF NOT EXISTS parent (id int PRIMARY KEY)")
    workshop._ask("CREATE TABLE IF NOT EXISTS child (id int REFERENCES parent DEFERRABLE INITIALLY DEFERRED)")
    called = workshop.declare(
        lambda op: op.phase("first", lambda: workshop._ask("INSERT INTO child VALUES (1)")), name="tests.deferred"
    )
    with pytest.raises(IntegrityError):
        workshop.run(called)
    assert workshop.record(called) is None


@pytest.mark.full
@on_postgres
def test_no_partition_for_the_answer_is_held_until_there_is_one(workshop, monkeypatch):
    def two(op):
        op.phase("first", partial(workshop.effect, "first"))
        return op.finish(partial(workshop.effect, "end"))

    called = workshop.declare(two)
    monkeypatch.setattr(type(workshop.store), "seal", lambda *args, **kwargs: Sealing.NO_PARTITION)
    with pytest.raises(OutcomeUnknown) as caught:
        workshop.run(called)
    assert isinstance(caught.value.__cause__, StoreUnavailable)
    monkeypatch.undo()
    assert workshop.effects == ["first"]
    workshop.lapse()
    workshop.run(called)
    assert workshop.effects == ["end", "first"]


# --- an owner that lost its lease writes nothing, wherever it wakes up ---

MOMENTS = [
    "in the first phase",
    "before the call is announced",
    "in the call",
    "in the end",
]


@on_postgres
@pytest.mark.parametrize("moment", MOMENTS)
def test_an_owner_that_was_overtaken_writes_nothing_more(workshop, rival, moment):
    taken = []

    def at(here):
        if here == moment and not taken:
            taken.append(taken_over(workshop, rival))

    def operation(op):
        op.phase("first", lambda: (workshop.effect("first"), at("in the first phase"))[0])
        at("before the call is announced")
        op.call("send", workshop.send("send", lambda: at("in the call")))
        op.phase("second", lambda: workshop.effect("second"))
        return op.finish(lambda: (workshop.effect("end"), at("in the end"))[0])

    called = workshop.declare(operation, downstream_takes_keys=True)
    before = {
        "in the first phase": [],
        "before the call is announced": ["first"],
        "in the call": ["first"],
        "in the end": ["first", "second"],
    }
    with pytest.raises(LeaseLost):
        workshop.run(called)
    assert workshop.effects == before[moment]
    (record,) = taken
    left = workshop.record(called)
    assert (left.owner_token, left.progress, left.held_reason) == (record.owner_token, record.progress, None)
    assert len(workshop.sent) == (0 if MOMENTS.index(moment) < 2 else 1)
    # And whoever took it over, ends it.
    workshop.lapse()
    workshop.run(called)
    assert workshop.effects == ["end", "first", "second"]
    assert len(set(workshop.sent)) == 1


@pytest.mark.full
@on_postgres
def test_an_owner_that_swallows_it_writes_nothing_either(workshop, rival):
    """Every later write is fenced as well: there is nothing to swallow one's way past."""

    def operation(op):
        op.phase("first", partial(workshop.effect, "first"))
        taken_over(workshop, rival)
        for step in (
            lambda: op.phase("second", partial(workshop.effect, "second")),
            lambda: op.call("send", workshop.send("send")),
            lambda: op.finish(partial(workshop.effect, "end")),
        ):
            with pytest.raises(LeaseLost):
                step()
        raise ZeroDivisionError

    called = workshop.declare(operation)
    with pytest.raises(LeaseLost):
        workshop.run(called)
    assert workshop.effects == ["first"]
    assert workshop.sent == []


@on_postgres
def test_an_owner_that_comes_back_to_a_sealed_key_hears_of_it(workshop, rival):
    def act():
        taken = taken_over(workshop, rival)
        with rival.atomic():
            rival.store.seal(taken.id, taken.owner_token, CREATED, retention=60.0, lease=30.0, durable=True)
        return workshop.effect("first")

    called = workshop.declare(lambda op: op.phase("first", act), name="tests.overtaken")
    with pytest.raises(LeaseLost):
        workshop.run(called)
    assert workshop.effects == []
    assert workshop.run(called).data == {"id": 7}


@pytest.mark.full
def test_a_fault_after_a_take_over_is_told_as_such_and_holds_nothing(workshop, rival, caplog):
    def operation(op):
        op.phase("first", lambda: None)
        taken_over(workshop, rival)
        raise ZeroDivisionError

    called = workshop.declare(operation)
    with pytest.raises(LeaseLost):
        workshop.run(called)
    assert "was taken over while this attempt ran" in caplog.text
    assert workshop.row().held_reason is None


def test_a_take_over_does_not_go_on_from_a_record_that_a_replica_has_answered(workshop, monkeypatch):
    """It lacks the last steps, and they would run again."""
    failures, lagging = [ZeroDivisionError], []

    def end():
        if failures:
            raise failures.pop()
        return "done"

    def pay(op):
        lagging.append(workshop.record(called))
        op.phase("debit", partial(workshop.effect, "debit"))
        return op.finish(end)

    called = workshop.declare(pay)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    workshop.lapse()
    with monkeypatch.context() as patch:
        patch.setattr(type(store_for(workshop.alias)), "find", Mock(return_value=lagging[0]))
        with pytest.raises(InProgress):
            workshop.run(called)
    workshop.lapse()
    assert (workshop.run(called).data, workshop.effects) == ("done", ["debit"])


LOST_DEBIT = "the database has lost phases, perhaps in a failover: debit"


def pay_across_a_failover(workshop, moment, **how):
    """The standby has only the claim. The worker survives, and behind a pooler so does its connection."""

    def pay(op):
        fail_over = workshop.back_up()
        op.phase("debit", partial(workshop.effect, "debit"))
        op.call("send", workshop.send("send", fail_over if moment == "in the call" else "yes"))
        if moment == "before the end":
            fail_over()
        return op.finish(partial(workshop.effect, "end"))

    return workshop.declare(pay, **how)


@pytest.mark.parametrize("moment", ["in the call", "before the end"])
def test_a_phase_that_a_failover_has_lost_needs_review(workshop, moment):
    called = pay_across_a_failover(workshop, moment)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    assert workshop.row().held_reason == LOST_DEBIT
    debit, call = describe_steps(workshop.row())
    assert (debit, call.partition(":")[0]) == ("debit: lost by the database", "send")
    workshop.lapse()
    assert workshop.sweep() == []
    with pytest.raises(Held):
        workshop.run(called)
    assert (workshop.effects, len(workshop.sent)) == ([], 1)


def refund(op):
    return op.finish(dict, status=402)


@pytest.mark.parametrize("how", [{}, {"downstream_takes_keys": True, "void": refund}], ids=["no keys", "void"])
def test_no_sweeper_gets_past_a_lost_phase(workshop, how):
    """A person can have the key swept. A reversal would refund a debit that is gone."""
    called = pay_across_a_failover(workshop, "in the call", **how)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    assert workshop.record(called).progress.open_call.name == "send"
    workshop.change(sweep_after=None)
    workshop.lapse()
    swept = workshop.swept()
    assert (swept.outcome, swept.reason) == (SweepOutcome.NEEDS_REVIEW, LOST_DEBIT)


def test_an_operation_never_gets_a_result_of_a_lost_phase(workshop):
    results = []

    def pay(op):
        fail_over = workshop.back_up()
        results.append(op.phase("debit", lambda: 7))
        fail_over()
        return op.finish(dict)

    with pytest.raises(OutcomeUnknown):
        workshop.run(workshop.declare(pay))
    workshop.change(sweep_after=None)
    workshop.lapse()
    assert (workshop.swept().reason, results) == (LOST_DEBIT, [7])


def test_a_call_that_a_failover_has_lost_is_recorded_again(workshop):
    """Its effect is not lost, and this system would act on a second one too."""

    def pay(op):
        op.phase("debit", partial(workshop.effect, "debit"))
        op.call("send", workshop.send("send", workshop.back_up()))
        return op.finish(partial(workshop.effect, "end"))

    workshop.run(workshop.declare(pay))
    assert (workshop.effects, len(workshop.sent)) == (["debit", "end"], 1)


def test_a_client_that_retries_in_vain_leaves_time_for_a_sweeper(workshop):
    """Only a sweeper tells a person of a charge that cannot be booked."""

    def unbookable(op):
        op.call("send", workshop.send("send"))
        return op.finish(lambda: 1 / 0)

    called, pauses = workshop.declare(unbookable), []
    for _ in range(11):
        with pytest.raises(OutcomeUnknown) as refused:
            workshop.run(called)
        pauses.append(refused.value.retry_after)
    assert pauses == [1] * 10 + [called.definition.stale_after.total_seconds() + 60]


@on_mariadb
@pytest.mark.mariadb
def test_a_time_limit_that_leaves_a_result_unread_holds_the_key_for_a_retry(workshop):
    limits = [TimeoutError()]

    def pay(op):
        op.phase("reserve", partial(workshop.effect, "reserved"))
        if limits:
            # A signal handler raises right after this call of the driver, before the cursor fetches the result.
            connections[workshop.alias].connection.query("SELECT 1")
            raise limits.pop()
        return op.finish(lambda: "paid")

    called = workshop.declare(pay)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    assert (workshop.run(called).data, workshop.effects) == ("paid", ["reserved"])
