"""``idempotency resume``: which keys it selects, and that it takes no protection away."""

import json
import re
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from io import StringIO
from uuid import uuid4

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.db import connections, transaction
from django.utils import timezone

from django_idempotency import functions
from django_idempotency.core.causes import Cause
from django_idempotency.core.errors import Held, InProgress, OutcomeUnknown
from django_idempotency.operations import NotExecuted, System
from django_idempotency.recovery import resuming
from django_idempotency.recovery.sweeping import SweepOutcome
from django_idempotency.storage.ages import unfinished_keys
from django_idempotency.storage.base import NEVER
from tests.integration.recovery.helpers import RETENTION, sent_ago, stale
from tests.support.databases.backends import SERVER, on_both_stores
from tests.support.databases.reviews import ids_in_review, in_review
from tests.support.payments.workshops import SCOPE, run_once

on_a_server = pytest.mark.parametrize("backend", [SERVER], indirect=True)
TAKES_KEYS = {"downstream_takes_keys": True, "downstream_retention": RETENTION}


def resume(*arguments):
    out = StringIO()
    call_command("idempotency", "resume", "--reason=The fix is deployed.", *arguments, stdout=out, stderr=StringIO())
    return out.getvalue()


@pytest.mark.wide
@on_both_stores
def test_a_resumed_key_meets_all_conditions(workshop):
    old = {"using": workshop.alias, "age": timedelta(hours=2)}
    in_review(**old)
    others = [
        in_review(operation="shop.refund", **old),
        in_review(system="post", **old),
        in_review(cause=Cause.NO_ANSWER, **old),
        in_review(using=workshop.alias),
    ]
    said = resume("--operation=shop.pay", "--system=bank", "--cause=code_changed", "--older-than=1h")
    summary, group = said.splitlines()
    assert summary.startswith(f"{workshop.alias}: resumed 1 key.")
    assert group == "  1 key (1 in review): operation shop.pay, system bank, cause code_changed"
    assert ids_in_review(workshop.alias) == {key.pk for key in others}


@pytest.mark.wide
def test_a_dry_run_counts_and_resumes_nothing(db):
    key = in_review()
    in_review(sweep_after=timezone.now() + timedelta(hours=1))
    assert "would resume 2 keys.\n  2 keys (1 in review)" in resume("--dry-run")
    (report,) = json.loads(resume("--dry-run", "--json"))["databases"]
    assert (report["selected"], report["resumed"]) == (2, 0)
    assert ids_in_review() == {key.pk}


@pytest.mark.wide
@pytest.mark.parametrize("name", ["shop.py", ""])
def test_a_wrong_name_resumes_nothing_and_shows_the_right_ones(db, name):
    key = in_review()
    assert "There are:\n  1 key (1 in review): operation shop.pay" in resume(f"--operation={name}")
    assert ids_in_review() == {key.pk}


@pytest.mark.wide
@pytest.mark.parametrize(
    ("argument", "error"),
    [
        ("--reason= ", "Say why"),
        ("--older-than=10", "not an age"),
        ("--older-than=99999999d", "not an age"),
        ("--cause=renamed", "code_changed"),
        ("--user=nobody", "no user 'nobody'"),
    ],
)
def test_bad_input_resumes_nothing(db, argument, error):
    key = in_review()
    with pytest.raises(CommandError, match=error):
        resume(argument)
    assert ids_in_review() == {key.pk}


@pytest.mark.wide
def test_resuming_leaves_the_reason_in_the_log_and_with_a_user_in_the_history(db, caplog):
    first = in_review()
    resume()
    assert f"{first.pk} is resumed by command: The fix is deployed." in caplog.messages
    second = in_review()
    user = User.objects.create_user("operator")
    resume("--user=operator")
    entry = LogEntry.objects.get()
    assert (entry.get_edited_object(), entry.user) == (second, user)
    assert entry.get_change_message() == "Resumed. The fix is deployed."


@pytest.mark.parametrize("how", [{}, TAKES_KEYS], ids=["takes no keys", "has forgotten the key"])
def test_resuming_does_not_send_a_call_that_may_not_be_sent_again(workshop, how):
    pay = stale(workshop, [TimeoutError(), "charged"], **how)
    sent_ago(workshop, RETENTION)
    assert workshop.sweep_outcomes() == [SweepOutcome.NEEDS_REVIEW]
    workshop.lapse()
    assert "resumed 1 key" in resume()
    with pytest.raises(Held):
        workshop.run(pay, amount=5)
    assert workshop.sweep_outcomes() == [SweepOutcome.NEEDS_REVIEW]
    assert (len(workshop.sent), workshop.effects) == (1, ["reserved"])


def test_resuming_does_not_cut_a_live_lease(workshop):
    pay = stale(workshop, [TimeoutError(), "charged"], **TAKES_KEYS)
    workshop.change(sweep_after=NEVER, lease_expires_at=timezone.now() + timedelta(hours=1))
    owner = unfinished_keys(workshop.alias).values("owner_token", "lease_expires_at", "stale_after")
    before = owner.get()
    assert "1 must first wait for the lease" in resume()
    assert workshop.sweep() == []
    with pytest.raises((Held, InProgress)):
        workshop.run(pay, amount=5)
    assert owner.get() == before
    workshop.lapse()
    assert workshop.sweep_outcomes() == [SweepOutcome.FINISHED]


def test_a_key_that_was_taken_over_since_its_selection_is_not_resumed(db, monkeypatch):
    monkeypatch.setattr(resuming, "CHUNK", 1)
    in_review(age=timedelta(hours=1))
    later = in_review()
    chunks = resuming.resume_keys(unfinished_keys("default"), "fixed")
    assert next(chunks) == 1
    unfinished_keys("default").filter(pk=later.pk).update(owner_token=uuid4())
    assert list(chunks) == [0]
    assert ids_in_review() == {later.pk}


@pytest.mark.wide
@on_a_server
def test_resuming_leaves_out_a_locked_key_and_says_so(workshop, rival):
    locked = in_review(using=workshop.alias)
    in_review(using=workshop.alias)
    with transaction.atomic(using=rival.alias):
        unfinished_keys(rival.alias).select_for_update().get(pk=locked.pk)
        assert "Left out 1 key" in resume()
    assert ids_in_review(workshop.alias) == {locked.pk}


def put_into_review_by_renaming(workshop, orders):
    """Return the operation after the fix. The bank has received one call for each order, and has not answered."""
    bank = System("bank", takes_keys=True, retention=RETENTION)

    def write(step, answer):
        def pay(op, *, order):
            op.call(step, workshop.send(order, answer), system=bank)
            return op.finish(lambda: workshop.effect(order, order))

        return pay

    pay = workshop.declare(write("charge", TimeoutError()), systems=[bank])
    for order in orders:
        with pytest.raises(OutcomeUnknown):
            run_once(pay, scope=SCOPE, key=order, parameters={"order": order})
    workshop.redeclare(pay, write("debit", "charged"), systems=[bank])
    workshop.lapse()
    assert {swept.outcome for swept in workshop.sweep(len(orders))} == {SweepOutcome.NEEDS_REVIEW}
    workshop.lapse()
    return workshop.redeclare(pay, write("charge", "charged"), systems=[bank])


@pytest.mark.full
@on_a_server
def test_200_keys_of_a_renamed_step_are_resumed_and_booked_once_while_sweepers_and_retries_race(workshop, monkeypatch):
    monkeypatch.setattr(resuming, "CHUNK", 10)
    monkeypatch.setattr(functions, "_functions", {})
    orders = [f"order-{number:03}" for number in range(200)]
    fixed = put_into_review_by_renaming(workshop, orders)
    pay = functions.once(key=lambda order: order, tenant=lambda order: SCOPE)(fixed)
    assert workshop.sweep() == []
    all_are_racing = threading.Barrier(5, timeout=60)
    has_resumed = threading.Event()

    def retry():
        for order in orders[::2]:  # The other customers have left.
            with suppress(Held, InProgress):
                pay(order=order)

    def sweep():
        workshop.sweep(len(orders))

    def race(work):
        try:
            all_are_racing.wait()
            while not has_resumed.is_set():
                work()
            work()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(4) as pool:
        racers = [pool.submit(race, work) for work in (sweep, sweep, retry, retry)]
        try:
            all_are_racing.wait()
            said = resume(f"--operation={fixed.definition.name}", "--system=bank", "--cause=code_changed")
        finally:
            has_resumed.set()
    for racer in racers:
        racer.result()
    assert "resumed 200 keys" in said
    assert workshop.effects == orders
    assert list(Counter(workshop.sent).values()) == [2] * 200, "each is sent once more, under its first key"
    assert not unfinished_keys(workshop.alias).exists()


@pytest.mark.wide
@on_both_stores
def test_sweep_and_resume_both_name_the_end_of_a_retry_after(workshop):
    stale(workshop, [NotExecuted(retry_after=3600)], give_up_after=timedelta(hours=2))
    out = StringIO()
    call_command("idempotency", "sweep", stdout=out)
    assert "resume" not in out.getvalue()
    for said in (out.getvalue(), resume()):
        assert "1 key waiting for a lease or a Retry-After" in said
        assert re.search(r"becomes due in (5\d|60) minutes", said)
