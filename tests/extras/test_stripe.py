"""The rules of the Stripe adapter, through the real SDK against a stand-in."""

import socket
from datetime import timedelta
from decimal import Decimal
from threading import Event

import pytest
import stripe
from django.core.exceptions import ImproperlyConfigured

from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined, MayNotSendAgain, MisusedOperation, NotExecuted, operation
from django_idempotency.storage.ages import claims_in_flight, needs_review
from django_idempotency.stripe import Stripe, systems
from django_idempotency.testing import recover_operations, run_operation
from tests.support.recipes import run_recipe

from .stripe_fixtures import shared_stand_in, stand_in
from .stripe_stand_in import error

__all__ = ["shared_stand_in", "stand_in"]

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed", "no_operations")]

ORDER = {"amount": 1000, "currency": "eur", "confirm": True, "confirmation_token": "card"}
REFUSAL = {"code", "decline_code", "message", "param", "payment_intent"}


class Till:
    """An operation with one call, always under the same key. A test changes ``order`` as a deployment would."""

    def __init__(self, stand_in, url=None, **options):
        self.stand_in, self.order, self.account = stand_in, dict(ORDER), None
        self.stripe = Stripe(
            "sk_test_none", base_addresses={"api": url or stand_in.url}, max_network_retries=2, **options
        )

        @once(key="{number}")
        @operation("tests.till", systems=self.stripe.systems)
        def charge(op, *, number):
            try:
                result = self.call(op)
            except Declined as declined:
                refusal = declined.result
                return op.finish(lambda: refusal, status=402)
            return op.finish(lambda: result)

        self.run = lambda: run_operation(charge, number=1)

    def call(self, op):
        return self.stripe.payment_intents.create(op, "charge", self.order, stripe_account=self.account)

    def fail(self, fault, raises=stripe.StripeError, kind="payment_intent"):
        self.stand_in.faults[kind] = [fault]
        with pytest.raises(raises):
            self.run()

    def run_and_forget(self, *, ago):
        self.stand_in.clock_offset = -ago
        answer = self.run()
        self.stand_in.clock_offset = 0
        IdempotencyKey.objects.all().delete()
        return answer


@pytest.fixture
def till(stand_in):
    return Till(stand_in)


def recover(**after):
    (answer,) = recover_operations(after=timedelta(**after))
    return answer


@pytest.mark.parametrize("response", [error(401), error(403), error(429), error(400, "rate_limit")], ids=str)
def test_a_call_that_stripe_turns_away_is_given_up_with_the_usual_result(till, response):
    till.fail(response, NotExecuted)
    answer = recover(minutes=6)
    assert (answer.status, answer.data["code"], set(answer.data)) == (402, "not_executed", REFUSAL)


def test_a_refused_connection_is_not_executed(stand_in):
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        with pytest.raises(NotExecuted):
            Till(stand_in, f"http://127.0.0.1:{not_listening.getsockname()[1]}").run()


@pytest.mark.parametrize(
    "fault",
    [
        "lost request",
        error(409, "idempotency_key_in_use"),
        error(424),
        error(503),
        (400, "the page of a proxy"),
        (*error(400), {"Stripe-Should-Retry": "true"}),
    ],
    ids=str,
)
def test_an_unknown_outcome_is_neither_retried_by_the_sdk_nor_given_up(till, stand_in, fault):
    till.fail(fault)
    assert len(stand_in.posts) == 1
    assert recover(hours=1).status == 201


def test_a_request_ends_at_the_time_out(stand_in):
    has_ended = Event()
    stand_in.before_answer = lambda: has_ended.wait(10)
    with pytest.raises(stripe.APIConnectionError, match="ReadTimeout"):
        Till(stand_in, timeout=timedelta(seconds=0.2)).run()
    has_ended.set()


def test_a_429_says_nothing_about_an_earlier_attempt(till, stand_in):
    till.fail("lost request")
    stand_in.faults["payment_intent"] = [error(429)]
    with pytest.raises(NotExecuted):
        recover()
    assert recover(hours=1).status == 201


@pytest.mark.parametrize("source", ["response", "list", "event"])
def test_a_declined_card_has_the_same_result_from_each_source(till, stand_in, source):
    till.order["confirmation_token"] = "declined"
    if source != "response":
        till.fail("saved 500")
        assert recover() if source == "list" else till.stripe.answer(stand_in.events[-1])
    assert till.run().data == {
        "code": "card_declined",
        "decline_code": "insufficient_funds",
        "message": "Declined.",
        "param": None,
        "payment_intent": stand_in.all("payment_intent")[0]["id"],
    }


def test_an_invalid_request_whose_answer_was_lost_is_declined(till):
    till.order["amount"] = 30
    till.fail("lost answer")
    assert recover().data["code"] == "amount_too_small"


@pytest.mark.parametrize("amount", [30, 2000], ids=["invalid", "valid"])
@pytest.mark.parametrize("hidden", ["unfinished", "among too many"])
def test_a_400_for_a_changed_request_does_not_decline_an_earlier_charge(till, stand_in, monkeypatch, amount, hidden):
    till.fail("lost answer")
    if hidden == "unfinished":
        stand_in.all("payment_intent")[0]["status"] = "requires_confirmation"
    else:
        monkeypatch.setattr(systems, "_MOST_LISTED", 1)
        stand_in.add("payment_intent", {})
    till.order["amount"] = amount
    with pytest.raises(stripe.StripeError):
        recover()


def test_a_charge_is_found_on_a_busy_account(till, stand_in):
    till.fail("saved 500")
    for stand_in.clock_offset in [0] * 150 + [3600] * 1100:
        stand_in.add("payment_intent", {})
    assert recover().data["status"] == "succeeded"


def test_an_intent_that_the_browser_will_confirm_is_found(till):
    till.order = {"amount": 1000, "currency": "eur"}
    till.fail("saved 500")
    assert recover(hours=1).data["status"] == "requires_payment_method"


def test_a_saved_500_without_an_object_needs_review_until_stripe_completes_the_charge(till, stand_in):
    till.fail("saved 500 without effect")
    with pytest.raises(stripe.APIError):
        recover(hours=17)
    with pytest.raises(MayNotSendAgain):
        recover(hours=2)
    ((params, _),) = stand_in.saved.values()
    stand_in.create_payment_intent(params)
    assert till.stripe.answer(stripe.Event.construct_from(stand_in.events[-1], None))
    assert till.run().data["status"] == "succeeded"


def test_only_the_event_of_the_confirmed_intent_answers_its_call(till, stand_in):
    till.fail("lost answer")
    stand_in.add("transfer", stand_in.all("payment_intent")[0])  # with the same metadata
    created, of_charge, succeeded, of_transfer = stand_in.events
    of_others = [succeeded | {"account": "acct_other"}, succeeded | {"livemode": True}, {"object": "v2.core.event"}]
    assert not any(map(till.stripe.answer, [created, of_charge, of_transfer, *of_others]))
    assert [till.stripe.answer(succeeded) for _ in range(2)] == [True, False]


def test_the_object_of_an_expired_key_does_not_answer_a_new_call(till, stand_in):
    old = till.run_and_forget(ago=2 * 86400)
    stand_in.saved.clear()
    till.fail("lost request")
    assert not till.stripe.answer(stand_in.events[-1])
    assert recover().data["id"] != old.data["id"]


@pytest.mark.parametrize("amount", [1000, 2000])
def test_an_expired_key_that_stripe_still_knows_needs_review(till, amount):
    till.run_and_forget(ago=86400)
    till.order["amount"] = amount
    with pytest.raises(MayNotSendAgain):
        till.run()
    assert "expired key" in claims_in_flight("default").get(needs_review()).held_reason


def test_a_retry_soon_after_lost_commits_gets_the_first_charge(till):
    assert till.run_and_forget(ago=60).data == till.run().data


@pytest.mark.parametrize("source", ["list", "event", "second attempt"])
def test_a_call_stays_with_its_connected_account(till, stand_in, source):
    till.account = "acct_seller"
    till.fail("lost request" if source == "second attempt" else "saved 500")
    till.account = "acct_changed"
    assert till.stripe.answer(stand_in.events[-1]) if source == "event" else recover()
    assert [till.run().data] == stand_in.all("payment_intent", account="acct_seller")


@pytest.mark.parametrize(("email", "status", "customers"), [("ann@example.com", 201, 1), ("ann", 402, 0)])
def test_another_call_of_the_guide_gets_its_saved_result(till, stand_in, email, status, customers):
    till.call = lambda op: run_recipe("stripe.md", "STRIPE.call(", STRIPE=till.stripe, op=op, email=email).customer
    till.fail("lost answer", kind="customer")
    stand_in.faults["customer"] = [error(400)]  # It is no replay, so it says nothing about the first attempt.
    with pytest.raises(stripe.InvalidRequestError):
        recover()
    assert (recover().status, len(stand_in.all("customer"))) == (status, customers)


@pytest.mark.parametrize("params", [{"expand": ["latest_charge"]}, {"metadata": {"idempotency_key": "mine"}}], ids=str)
def test_parameters_that_would_break_recovery_are_refused_before_the_call(till, stand_in, params):
    till.order |= params
    with pytest.raises(MisusedOperation, match=next(iter(params))):
        till.run()
    assert stand_in.posts == []


@pytest.mark.parametrize("option", [{"api_key": ""}, {"stripe_account": "acct_1"}, {"http_client": None}], ids=str)
def test_a_wrong_option_of_the_account_is_named(option):
    with pytest.raises(ImproperlyConfigured, match=next(iter(option))):
        Stripe(**{"api_key": "sk_test_none"} | option)


def test_the_current_call_cannot_be_read_after_it(till):
    till.call = lambda op: (Till.call(till, op), op.current_call)
    with pytest.raises(MisusedOperation, match="inside the function"):
        till.run()


@pytest.fixture
def charge_of_the_values_guide(till):
    return run_recipe("values.md", "@operation", STRIPE=till.stripe, book=lambda *values: values).charge


def test_the_values_guide_books_a_decimal_after_a_lost_answer(charge_of_the_values_guide, stand_in):
    stand_in.faults["payment_intent"] = ["lost answer"]
    with pytest.raises(stripe.APIConnectionError):
        run_operation(charge_of_the_values_guide, amount=Decimal("35.10"), token="card")
    booked = recover().data
    (intent,) = stand_in.all("payment_intent", amount=3510)
    assert booked == [intent["id"], "succeeded", Decimal("35.10")]


@pytest.mark.parametrize(("amount", "token"), [("0.30", "card"), ("10", "missing"), ("10", None), ("10", "declined")])
def test_the_values_guide_refuses_a_bad_payment_at_once(charge_of_the_values_guide, stand_in, amount, token):
    answer = run_operation(charge_of_the_values_guide, amount=Decimal(amount), token=token)
    assert (answer.status, len(stand_in.posts)) == (402, 1)
