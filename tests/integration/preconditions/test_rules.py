"""Generated actions follow the four rules of ``If-Match``, as docs/how-to/preconditions.md states them.

The variable PROGRAMS sets the number of programs for each test.
"""

import logging
import os
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random

import pytest
from hypothesis import HealthCheck, Phase, given, settings, strategies as st

from django_idempotency.storage.ages import unfinished_keys
from tests.support.payments.order_programs import Shop, edits, patches, payments
from tests.support.sites.versioned import concurrency_fields, set_isolation
from tests.support.timing.interleaving import Threads

pytestmark = pytest.mark.wide

generated = settings(
    max_examples=int(os.environ.get("PROGRAMS", "20")),
    derandomize=True,
    database=None,
    deadline=None,
    phases=[Phase.generate],  # A program is short, and shrinking it takes minutes.
    suppress_health_check=list(HealthCheck),
)
version_fields = st.sampled_from(["integer", "django-concurrency"])
isolation_levels = st.sampled_from(["READ COMMITTED", "READ COMMITTED", "REPEATABLE READ"])
any_request = edits() | payments() | patches


@pytest.fixture
def start(make_model, no_operations, late_writes_as_in_production):
    """Return a function that starts a history with a new order."""
    related = make_model("Related")
    versioned = make_model("Versioned", version=concurrency_fields.AutoIncVersionField())
    shops = {"integer": Shop(make_model(), related), "django-concurrency": Shop(versioned, related)}
    threads = {level: Threads(partial(set_isolation, level)) for level in ("READ COMMITTED", "REPEATABLE READ")}
    logging.disable(logging.ERROR)
    yield lambda version_field, isolation: History(shops[version_field], threads[isolation])
    logging.disable(logging.NOTSET)
    for each in threads.values():
        each.close()


@dataclass
class History:
    """What clients can see: their answers, and the order before each statement of any request."""

    shop: Shop
    threads: Threads
    answers: list = field(default_factory=list)
    seen: list = field(default_factory=list)

    def __post_init__(self):
        self.shop.begin_again()

    @property
    def tag(self):
        return self.shop.read_order()[0]

    def run(self, *calls, choose=min):
        results = self.threads.run(calls, choose, lambda: self.seen.append(self.shop.read_order()))
        version, content = self.seen[-1]
        contents = {each for tag, each in self.seen if tag == version}
        is_unfinished = unfinished_keys("default").exists()
        assert is_unfinished or contents == {content}, "rule 4: the row has changed, and its tag has not"
        return results

    def send(self, name, plan, tag):
        before = self.traces_of(name)
        (answer,) = self.run(partial(self.shop.send, name, plan, tag))
        self.answers.append(answer)
        if answer[0] == 412 and not self.is_refused_late(plan):
            assert self.traces_of(name) == before, "rule 3: a refused request has written or charged"
        return answer[0]

    def is_refused_late(self, plan):
        """The limit in the manual: a second payment under ``@once`` is refused when the action calls it."""
        may_write_first = plan.payment is not None and plan.payment != plan.steps[0]
        return may_write_first and plan.mode is None and bool(self.shop.timed_out)

    def changes_by(self, name):
        texts = {text for _, content in self.seen for text in content or ()}
        return {text for text in texts if text.startswith(f"{name} ")}

    def has_paid(self, name):
        return name in self.shop.charges.values()

    def traces_of(self, name):
        related = [note for note in self.shop.read_related() if note.startswith(f"{name} ")]
        return [*sorted(self.changes_by(name)), *related, *["charge"] * self.has_paid(name)]

    def finish(self, finisher, plan, tag):
        """Let the unfinished payment of the request "a" go on."""
        self.shop.let_time_pass()
        if finisher == "sweeper":
            self.run(self.shop.sweep)
        else:
            self.send("a", plan, tag)

    def outcome(self):
        return self.answers, self.shop.read_order()[1], self.shop.read_related(), sorted(self.shop.charges.values())


def play_alone(history, plan, meanwhile, finisher, *, with_tags):
    def tag():
        return history.tag if with_tags else None

    first_tag = tag()
    history.send("a", plan, first_tag)
    if plan.payment and plan.payment.bank.startswith("times out"):
        if meanwhile:
            history.send("b", meanwhile, tag())
        # A client repeats a request with a key as it was.
        history.finish(finisher, plan, first_tag if plan.mode else tag())
    return history.outcome()


@generated
@given(version_fields, isolation_levels, edits() | payments(), st.none() | edits() | patches, st.booleans())
def test_alone_an_action_with_the_current_tag_does_what_it_does_without(
    start, version_field, isolation, plan, meanwhile, by_sweeper
):
    finisher = "sweeper" if by_sweeper else "retry"
    with_tags = play_alone(start(version_field, isolation), plan, meanwhile, finisher, with_tags=True)
    without = play_alone(start(version_field, isolation), plan, meanwhile, finisher, with_tags=False)
    first, *later = with_tags[0]
    is_other_action = meanwhile is not None and bool(meanwhile.steps)
    if (has_written_unseen(plan) or is_other_action) and (412, None) in later:
        assert first == without[0][0], "rule 1"
    else:
        assert with_tags == without, "rule 1"


def has_written_unseen(plan):
    """The cases of the manual in which the tag of an unfinished payment gets 412."""
    payment = plan.payment
    return payment is not None and (payment.first_phase == "update rows" or plan.steps[0] != payment)


@generated
@given(version_fields, isolation_levels, any_request, any_request, st.integers(0, 2**16))
def test_of_two_racing_requests_with_one_tag_at_most_one_takes_effect(
    start, version_field, isolation, first, second, seed
):
    history = start(version_field, isolation)
    plans = {"a": first, "b": second}
    requests = [partial(history.shop.send, name, plan, 1) for name, plan in plans.items()]
    history.answers = history.run(*requests, choose=Random(seed).choice)

    effective = []
    for (name, plan), (status, _) in zip(plans.items(), history.answers, strict=True):
        if status == 412 and history.is_refused_late(plan):
            continue
        if status == 412:
            assert not history.traces_of(name), "rule 3: a refused request has written or charged"
        # The tag of an unfinished payment may still serve an edit.
        is_unfinished = unfinished_keys("default").filter(key=name).exists()
        if not is_unfinished and (status < 400 or history.changes_by(name) or history.has_paid(name)):
            effective.append(name)
    assert len(effective) <= 1, "rule 2: both requests have taken effect"
    assert len(history.shop.charges) <= 1, "rule 2: both requests have paid"


@generated
@given(version_fields, isolation_levels, payments(["times out"]), payments(["pays"]), st.booleans(), st.booleans())
def test_no_tag_that_was_current_during_an_unfinished_payment_serves_another(
    start, version_field, isolation, first, second, is_edited, by_sweeper
):
    history = start(version_field, isolation)
    history.send("a", first, 1)
    if not history.has_paid("a"):
        return  # A step before the payment has failed.
    if is_edited:
        history.send("b", replace(first, steps=(), mode=None), history.tag)
    history.send("c", second, history.tag)
    tag = history.tag
    history.finish("sweeper" if by_sweeper else "retry", first, 1 if first.mode else tag)
    history.send("d", second, tag)
    assert list(history.shop.charges.values()) == ["a"], "rule 2: a second payment"
