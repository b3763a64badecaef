"""A sender that wakes from a long pause ends only its own attempt, whatever has become of the row meanwhile."""

from dataclasses import replace
from uuid import uuid4

import pytest

from django_idempotency import failpoints
from django_idempotency.functions import once
from django_idempotency.models import StagedTask
from django_idempotency.outbox import sent_tasks, staged_tasks
from django_idempotency.outbox.dispatching import Dispatcher, keep
from django_idempotency.outbox.errors import MayBeSent
from django_idempotency.outbox.given_up_tasks import count_given_up, hand_to_sweeper
from django_idempotency.outbox.queues.base import CELERY_MESSAGE, TAKEN
from django_idempotency.outbox.sending_deferred import send_once
from django_idempotency.outbox.sending_staged import send_due
from django_idempotency.outbox.stored_messages import read_message
from tests.support.payments.card_payments import let_time_pass

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]

FULL = MemoryError("The broker is full.")


def leave(shop, task=None):
    failpoints.arm("before_hooks:raise")
    shop.post(lambda: (shop.write(), (task or shop.notify).delay("a")))
    failpoints.arm("")
    return StagedTask.objects.get()


def sweep():
    let_time_pass()
    send_due("default")


def sweep_and_die(point="after_sent"):
    failpoints.arm(f"{point}:raise")
    with pytest.raises(failpoints.FailpointReached):
        sweep()
    failpoints.arm("")


def give_up_and_resume():
    sweep()
    row = StagedTask.objects.get()
    assert hand_to_sweeper("default", row.pk, row.failures)


def read_row():
    return StagedTask.objects.values().get()


def send_late(row, meanwhile, error):
    """Take the row, pause for ``meanwhile``, and meet ``error``. Return the row as it was at the end of the pause."""
    seen = []

    def pause(_producers):
        meanwhile()
        seen.append(read_row())
        if error is not None:
            raise error

    # Without a broker, it is sent in this thread.
    message = replace(read_message(row), broker=None, send=pause)
    dispatcher = Dispatcher("default", has_client=True)
    assert send_once(dispatcher, row, message) is error
    dispatcher.record()
    return seen[0]


@pytest.mark.parametrize("error", [FULL, MayBeSent()], ids=["refused", "in doubt"])
@pytest.mark.parametrize("is_given_up_again", [False, True])
def test_a_late_failure_leaves_the_attempt_of_a_killed_sweeper_in_doubt(celery_shop, error, is_given_up_again):
    def meanwhile():
        give_up_and_resume()
        sweep_and_die()
        if is_given_up_again:
            sweep()

    before = send_late(leave(celery_shop), meanwhile, error)
    after = read_row()
    sweep()
    assert (celery_shop.sent, count_given_up("default")) == (["a"], 1)
    assert after == before


def test_a_late_refusal_does_not_clear_the_doubt_about_a_repeated_task(celery_shop):
    def work(text): ...

    task = celery_shop.app.task(shared=False)(once(key="{text}", name=f"tests.late.{uuid4()}")(work))
    send_late(leave(celery_shop, task), sweep_and_die, FULL)
    assert (celery_shop.sent, StagedTask.objects.get().kind) == (["a"], TAKEN)


def test_a_late_refusal_clears_the_doubt_about_its_own_attempt(celery_shop):
    assert "may have been sent" in send_late(leave(celery_shop), sweep, FULL)["last_error"]
    sweep()
    assert (celery_shop.sent, StagedTask.objects.count()) == (["a"], 0)


def test_a_late_confirmation_deletes_the_row_of_a_later_attempt(celery_shop):
    send_late(leave(celery_shop), lambda: (give_up_and_resume(), sweep_and_die("before_sent")), None)
    assert not StagedTask.objects.exists()


def send(row):
    send_once(Dispatcher("default", has_client=False), row, read_message(row))


LATE_CHANGES = {
    "send or give up": send,
    "keep": lambda row: keep("default", row, FULL),
    "give back": lambda row: staged_tasks.give_back("default", [row]),
    "leave to sender": lambda row: staged_tasks.leave_to_sender("default", row),
}


@pytest.mark.parametrize("change", LATE_CHANGES)
def test_a_row_that_was_read_before_a_decision_changes_nothing_after_it(celery_shop, change, subtests):
    unsent = leave(celery_shop)
    sweep_and_die("before_sent")
    taken = StagedTask.objects.get()
    for state, reach in [("resumed", give_up_and_resume), ("taken again", sweep_and_die), ("given up again", sweep)]:
        reach()
        before = read_row()
        for row in (unsent, taken):
            with subtests.test(state=state, kind=row.kind):
                LATE_CHANGES[change](row)
                assert read_row() == before


@pytest.mark.parametrize("change", ["keep", "give back"])
def test_a_sweeper_that_has_read_a_row_leaves_it_to_the_sender_that_has_taken_it(celery_shop, change):
    read = leave(celery_shop)
    sweep_and_die("before_sent")
    before = read_row()
    LATE_CHANGES[change](read)
    assert read_row() == before


@pytest.mark.parametrize("change", ["give back", "leave to sender"])
def test_a_staged_task_that_waits_for_its_worker_does_not_become_due_again(change):
    row = StagedTask(id=uuid4(), kind=CELERY_MESSAGE, name="receipt", message=b"")
    staged_tasks.add("default", [row])
    sent_tasks.expect(sent_tasks.select("default", row.pk), countdown=0.0, pause=60)
    before = read_row()
    LATE_CHANGES[change](row)
    assert read_row() == before
