"""An operation that authorizes a card, and then captures or cancels, as the adapter's reference describes it."""

from datetime import timedelta
from importlib import import_module

import pytest
from stripe import StripeError

from django_idempotency.operations import Declined, NotExecuted, operation
from django_idempotency.recovery.sweeping import sweep
from django_idempotency.storage.ages import claims_in_flight
from django_idempotency.testing.operations import let_time_pass, run_operation

from .stripe_stand_in import error

pytestmark = pytest.mark.full

BUSY = error(429, "rate_limit")


@pytest.mark.parametrize(
    ("faults", "status"),
    [
        ({"capture": [BUSY]}, "canceled"),
        ({"capture": [BUSY], "cancel": [BUSY, BUSY]}, "canceled"),
        ({"capture": [BUSY], "cancel": ["saved 500"]}, "canceled"),
        ({"capture": ["saved 500"]}, "succeeded"),
    ],
    ids=["canceled at once", "canceled after an outage", "canceled by its event", "captured by its event"],
)
def test_no_hold_stays_on_the_card_after_a_capture_has_gone_wrong(shop, faults, status):
    account = import_module("example_project.bookshop.account").STRIPE
    intents = account.client.v1.payment_intents
    params = {"amount": 2000, "currency": "eur", "payment_method": "card", "confirm": True, "capture_method": "manual"}

    @operation("tests.capture", systems=account.systems)
    def capture(op):
        intent = account.payment_intents.create(op, "authorize", params)
        try:
            account.call(op, "capture", intents.capture, intent["id"])
        except Declined:
            account.call(op, "cancel", intents.cancel, intent["id"], keep_trying=True)
        return op.finish(lambda: None)

    shop.stripe.faults = {name: [*each] for name, each in faults.items()}
    with pytest.raises((NotExecuted, StripeError)):
        run_operation(capture)
    for _ in range(3):
        let_time_pass("default", timedelta(hours=2))
        list(sweep("default", limit=1))
        for event in shop.stripe.take_events():
            account.answer(event)
    assert [each["status"] for each in shop.stripe.all("payment_intent")] == [status]
    assert not claims_in_flight("default").exists()
