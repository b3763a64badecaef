"""The rules of the Stripe adapter, through the real SDK against a stand-in."""

import socket
from datetime import timedelta
from functools import partial
from operator import attrgetter
from threading import Event

import pytest
import stripe
from django.core.exceptions import ImproperlyConfigured

from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined, MayNotSendAgain, MisusedOperation, NotExecuted, operation
from django_idempotency.signatures import StripeSignature
from django_idempotency.storage.ages import claims_in_flight, needs_review
from django_idempotency.stripe import Stripe, lookups
from django_idempotency.stripe.events import find_answering_event
from django_idempotency.testing import recover_operations, run_operation
from tests.support.repository.recipes import run_recipe

from .stripe_stand_in import THIN_EVENT, error

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("committed", "no_operations")]

ORDER = {"amount": 1000, "currency": "eur", "confirm": True, "confirmation_token": "card"}
REFUSAL = {"code", "decline_code", "message", "param", "payment_intent"}


class Till:
    """An operation with one call, always under the same key. A test changes ``order`` as a deployment would."""

    def __init__(self, stand_in, url=None, void=None, api_key="sk_test_none", **options):
        self.stand_in, self.order, self.account = stand_in, dict(ORDER), None
        self.stripe = Stripe(api_key, base_addresses={"api": url or stand_in.url}, max_network_retries=2, **options)

        @once(key="{number}")
        @operation("tests.till", systems=self.stripe.systems, void=void)
        def charge(op, *, number):
            try:
                result = self.call(op)
            except Declined as declined:
                refusal = declined.result
                return op.finish(lambda: refusal, status=402)
            return op.finish(lambda: result)

        self.run = lambda number=1: run_operation(charge, number=number)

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


@pytest.mark.parametrize(("status", "name"), [(401, "AuthenticationError"), (429, "RateLimitError")])
def test_only_a_wrong_api_key_of_stripe_counts_as_our_mistake(till, status, name):
    till.fail(error(status), NotExecuted)
    reason = IdempotencyKey.objects.get().held_reason
    assert (reason.cause, name in reason) == ("code_error" if status == 401 else "not_executed", True)


@pytest.fixture
def refunding(till, stand_in):
    _, paid = stand_in.create_payment_intent(ORDER)
    till.call = lambda op: till.stripe.refunds.create(op, "refund", {"payment_intent": paid["id"]})
    return till


@pytest.mark.parametrize("status", [401, 403])
def test_a_forbidden_refund_ends_after_five_minutes_although_the_key_is_mended(refunding, stand_in, caplog, status):
    refunding.fail(error(status), NotExecuted, kind="refund")
    answer = recover(minutes=6)
    assert (answer.status, answer.data["param"], stand_in.all("refund")) == (402, "api_key", [])
    assert any(record.levelname == "ERROR" and "gave up" in record.message for record in caplog.records)


@pytest.mark.parametrize(("status", "minutes"), [(401, 2), (429, 100_000)])
def test_a_refund_outlasts_the_rotation_of_a_key_and_a_long_outage(refunding, stand_in, status, minutes):
    refunding.fail(error(status), NotExecuted, kind="refund")
    assert [recover(minutes=minutes).data] == stand_in.all("refund")


def test_a_forbidden_refund_does_not_end_if_an_earlier_attempt_may_have_been_executed(refunding, stand_in):
    refunding.fail("lost answer", kind="refund")
    stand_in.faults["refund"] = [error(403)]
    with pytest.raises(NotExecuted):
        recover(minutes=6)
    assert [recover(hours=1).data] == stand_in.all("refund")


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


@pytest.mark.parametrize("source", ["list", "event"])
def test_a_canceled_intent_that_a_500_has_left_is_declined(till, stand_in, source):
    till.fail("saved 500 without effect")
    ((params, _),) = stand_in.saved.values()
    stand_in.advance(stand_in.add("payment_intent", params, status="requires_confirmation"), "canceled")
    assert recover() if source == "list" else till.stripe.answer(stand_in.events[-1])
    answer = till.run()
    assert (answer.status, answer.data["code"]) == (402, "canceled")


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
        monkeypatch.setattr(lookups, "_MOST_LISTED", 1)
        stand_in.search_error = error(400)
        stand_in.add("payment_intent", {})
    till.order["amount"] = amount
    with pytest.raises(stripe.StripeError):
        recover()


def fill(stand_in, seconds, kind="payment_intent"):
    """Add an object of another customer at each of these seconds from now."""
    for stand_in.clock_offset in seconds:
        stand_in.add(kind, {})


def test_200_lost_answers_on_a_busy_account_take_one_request_each(till, stand_in):
    stand_in.faults["payment_intent"] = ["lost answer"] * 200
    for number in range(200):
        with pytest.raises(stripe.APIConnectionError):
            till.run(number)
    fill(stand_in, range(1500))
    stand_in.posts.clear()
    recovered = {answer.data["id"] for answer in recover_operations()}
    assert recovered == {intent["id"] for intent in stand_in.all("payment_intent", status="succeeded")}
    assert (len(recovered), len(stand_in.posts), stand_in.gets) == (200, 200, [])


def test_a_lost_answer_is_replayed_while_lists_give_429(till, stand_in):
    till.fail("lost answer")
    stand_in.list_error = error(429)
    assert recover().data["status"] == "succeeded"


def test_a_429_of_a_list_does_not_give_up_a_saved_500(till, stand_in):
    till.fail("saved 500")
    stand_in.list_error = error(429)
    with pytest.raises(NotExecuted):
        recover(hours=1)
    stand_in.list_error = None
    assert recover(hours=1).data["status"] == "succeeded"


def test_a_call_whose_key_is_too_old_is_looked_up_and_not_sent(till, stand_in):
    till.fail("lost answer")
    stand_in.saved.clear()
    assert (recover(hours=25).status, len(stand_in.posts)) == (201, 1)


@pytest.mark.parametrize(("fault", "status"), [("lost answer", 201), ("lost request", 409)])
def test_the_sweeper_sends_no_call_of_an_operation_with_a_void(stand_in, fault, status):
    Till(stand_in, void=lambda op, number: op.finish(dict, status=409)).fail(fault)
    assert (recover().status, len(stand_in.posts)) == (status, 1)


def test_a_saved_500_is_found_without_search_among_twenty_payments_a_second(till, stand_in):
    stand_in.search_error = error(400)
    till.fail("saved 500")
    fill(stand_in, sorted([*range(100)] * 20))
    assert recover().data["status"] == "succeeded"
    assert len(stand_in.gets) <= 8


@pytest.mark.parametrize("offset", [-200, 10, 100, 3600])
def test_a_saved_500_is_found_without_search_in_each_period(till, stand_in, offset):
    stand_in.search_error, stand_in.clock_offset = error(400), offset
    till.fail("saved 500")
    fill(stand_in, [offset] * 120)
    assert recover().data["status"] == "succeeded"


@pytest.mark.parametrize("kind", ["payment_intent", "refund", "transfer"])
def test_an_object_from_long_after_the_first_attempt_is_found_on_a_busy_account(till, stand_in, kind):
    _, paid = stand_in.create_payment_intent(ORDER)
    params = {
        "payment_intent": ORDER,
        "refund": {"payment_intent": paid["id"]},
        "transfer": {"destination": "acct_open", "source_transaction": paid["latest_charge"]},
    }
    till.call = lambda op: getattr(till.stripe, f"{kind}s").create(op, "send", params[kind])
    stand_in.clock_offset = 3600
    till.fail("saved 500", kind=kind)
    created = stand_in.all(kind)[-1]
    fill(stand_in, range(3600, 5000), kind)
    assert (recover().data, len(stand_in.gets)) == (created, 2)


def test_a_lookup_that_finds_nothing_reads_a_bounded_number_of_pages(till, stand_in):
    till.fail("saved 500 without effect")
    fill(stand_in, range(3600))
    with pytest.raises(stripe.APIError):
        recover()
    assert len(stand_in.gets) == 12


@pytest.mark.parametrize("amount", [30, 2000], ids=["invalid", "valid"])
def test_a_changed_request_gets_the_earlier_charge(till, amount):
    till.fail("lost answer")
    till.order["amount"] = amount
    assert recover().data["amount"] == 1000


@pytest.mark.parametrize("action", ["capture", "cancel"])
def test_only_its_own_event_answers_a_request_with_a_saved_500(till, stand_in, action):
    till.order["capture_method"] = "manual"
    method = getattr(till.stripe.client.v1.payment_intents, action)
    till.call = lambda op: till.stripe.call(op, action, method, Till.call(till, op)["id"])
    till.fail("saved 500", kind=action)
    with pytest.raises(stripe.APIError):
        recover()
    *others, own = stand_in.events
    changes = [{"account": "acct_other"}, {"livemode": True}, {"created": 1}, {"request": None}]
    assert not any(map(till.stripe.answer, others + [own | change for change in changes]))
    assert till.stripe.answer(own)
    assert [till.run().data] == stand_in.all("payment_intent")


def test_no_event_answers_a_request_with_expand(till, stand_in):
    params = {"email": "ann@example.com", "expand": ["tax"]}
    till.call = lambda op: till.stripe.call(op, "customer", till.stripe.client.v1.customers.create, params)
    till.fail("saved 500", kind="customer")
    assert not till.stripe.answer(stand_in.events[-1])


@pytest.mark.parametrize("first", [0, 1], ids=["begun with", "begun without"])
def test_a_request_is_resumed_whether_or_not_its_event_was_recorded(till, stand_in, first):
    create = till.stripe.client.v1.customers.create
    methods = [create, partial(create)]  # A partial has no name, and so no event.
    till.call = lambda op: till.stripe.call(op, "customer", methods[first], {"email": "ann@example.com"})
    till.fail("lost answer", kind="customer")
    methods.reverse()
    assert [recover().data] == stand_in.all("customer")


@pytest.mark.parametrize("name", ["customers.create", "invoices.pay", "payouts.create"])
def test_the_sdk_has_the_methods_that_events_answer(till, name):
    assert find_answering_event(attrgetter(name)(till.stripe.client.v1), [])


def test_an_event_answers_a_payment_that_requires_capture(till, stand_in):
    till.order["capture_method"] = "manual"
    till.fail("saved 500")
    assert till.stripe.answer(stand_in.events[-1])
    assert till.run().data["status"] == "requires_capture"


def test_the_installed_sdk_accepts_the_signature_of_a_test_event():
    headers = StripeSignature("whsec_for_tests").sign(b"{}", {})
    assert stripe.WebhookSignature.verify_header("{}", headers["Stripe-Signature"], "whsec_for_tests")


def test_a_thin_event_answers_nothing(till):
    parsed = stripe.v2.core.EventNotification(THIN_EVENT, till.stripe.client)
    assert [till.stripe.answer(each) for each in (THIN_EVENT, parsed)] == [False, False]


@pytest.mark.parametrize("wrong", [{"object": {"object": "refund"}}, {"object": "refund"}, {"data": []}, b"{}", None])
def test_what_is_no_event_is_refused(till, wrong):
    with pytest.raises(TypeError, match="whole event"):
        till.stripe.answer(wrong)


@pytest.mark.parametrize(
    ("status", "code"), [(400, "parameter_unknown"), (400, None), (400, "resource_missing"), (402, "card_declined")]
)
def test_each_refusal_but_that_of_a_card_is_logged(till, stand_in, caplog, status, code):
    stand_in.faults["payment_intent"] = [error(status, code, param="colour")]
    assert till.run().status == 402
    assert ("parameter 'colour'" in caplog.text) == (status != 402)


def test_the_stand_in_refuses_a_parameter_that_the_types_of_the_sdk_lack(till):
    till.order["automatic_payment_methods"] = {"colour": "red"}
    assert till.run().data["param"] == "automatic_payment_methods[colour]"


def test_an_api_key_works_with_the_line_break_of_its_file(stand_in):
    assert Till(stand_in, api_key="sk_test_none\r\n").run().status == 201


def test_an_api_key_of_two_lines_is_refused_without_being_quoted():
    with pytest.raises(ImproperlyConfigured, match="one line") as refused:
        Stripe("sk_test_first\nsk_test_second")
    assert "sk_test" not in str(refused.value)


@pytest.mark.parametrize("fault", ["lost answer", "lost request"])
@pytest.mark.parametrize(
    ("kind", "method", "result"),
    [
        ("subscription", "subscriptions.cancel", {"status": "canceled"}),
        ("customer", "customers.delete", {"deleted": True}),
    ],
)
def test_a_delete_without_an_answer_finishes(till, stand_in, fault, kind, method, result):
    name = stand_in.add(kind, {})["id"]
    till.call = lambda op: till.stripe.call(op, "end", attrgetter(method)(till.stripe.client.v1), name)
    till.fail(fault, kind="delete")
    assert recover(minutes=5).data.items() >= {"id": name, **result}.items()


def test_a_call_in_flight_finishes_after_a_deployment_adds_keep_trying(till):
    def create_customer(op, **options):
        return till.stripe.call(op, "add", till.stripe.client.v1.customers.create, {"email": "a@b.example"}, **options)

    till.call = create_customer
    till.fail("lost answer", kind="customer")
    till.call = partial(create_customer, keep_trying=True)
    assert recover(minutes=5).status == 201


def test_canceling_an_unknown_subscription_is_declined_after_a_lost_answer(till):
    till.call = lambda op: till.stripe.call(op, "end", till.stripe.client.v1.subscriptions.cancel, "sub_unknown")
    till.fail("lost answer", kind="delete")
    assert recover(minutes=5).data["code"] == "resource_missing"


def test_a_tunnel_that_the_proxy_refuses_is_not_executed(stand_in):
    with pytest.raises(NotExecuted):  # The stand-in knows no CONNECT.
        Till(stand_in, stand_in.url.replace("http:", "https:"), proxy=stand_in.url).run()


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
    page = "../reference/stripe.md"
    till.call = lambda op: run_recipe(page, "STRIPE.call(", STRIPE=till.stripe, op=op, email=email).customer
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
