"""Any mix of retries, sweeps, outside answers, kills and failures charges at most once, and comes to an end."""

import random
from math import inf

import pytest

from django_idempotency import failpoints
from django_idempotency.recovery import answer_call
from tests.support.payments.checkouts import Checkout
from tests.support.processes.forks import run_and_kill

BEHAVIOURS = ["accept", "decline", *["429", "lose request", "lose answer", "save 500"] * 3]
POINTS = [*failpoints.OF_AN_OPERATION, *failpoints.OF_A_SWEEPER, "before_seal", "after_seal"]


SEEDS = [
    *range(6),
    *(pytest.param(seed, marks=pytest.mark.wide) for seed in range(6, 16)),
    *(pytest.param(seed, marks=pytest.mark.full) for seed in range(16, 120)),
]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_payment_is_charged_at_most_once_and_ends_when_the_processor_can_tell(workshop, seed):
    chance = random.Random(seed)
    has_void = chance.random() < 0.3
    checkout = Checkout(workshop, takes_keys=chance.random() < 0.7, void=has_void)

    def webhook():
        if truth := checkout.truth():
            answer_call(checkout.derived_key, truth)

    for action in [checkout.send, *chance.choices([checkout.send, workshop.sweep, webhook], [4, 3, 1], k=seed % 8)]:
        checkout.behaviour, checkout.can_tell = chance.choice(BEHAVIOURS), chance.random() < 0.3
        if chance.random() < 0.3:
            run_and_kill(action, chance.choice(POINTS), workshop.alias)
        else:
            action()
        checkout.wait(chance.choice([0, 2, 31, 31, 55, 55, 400]))

    checkout.behaviour, checkout.can_tell = "accept", True
    end = checkout.run_until_over(within=600, retry_every=chance.choice([None, None, 7, 31, inf]))

    count = workshop.effects.count
    assert count("reserved") == 1
    assert count("charged") <= 1
    if end == "review":  # Without keys, nobody can prove that a lost call or cancellation will not arrive.
        assert not checkout.takes_keys
        assert (checkout.truth(), count("booked"), count("freed")) == (None, 0, 0)
    elif end == 201:
        assert (count("charged"), count("booked"), count("freed"), count("cancelled")) == (1, 1, 0, 0)
    else:
        assert (count("charged"), count("booked"), count("freed")) == (0, 0, 1)
