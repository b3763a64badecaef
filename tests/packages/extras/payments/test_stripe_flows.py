"""Charges, refunds and transfers of the Stripe adapter: under gunicorn, through the real SDK, against a stand-in.

Each call meets a lost answer, a saved 500, a 429 and a killed worker, with webhooks that come early, late, twice and
out of order.
"""

import json
from datetime import timedelta
from runpy import run_module
from unittest.mock import patch
from uuid import uuid4

import httpx
import pytest
from django.contrib.auth.models import User
from django.test import override_settings
from rest_framework.authtoken.models import Token

from django_idempotency.recovery.sweeping import load_operations, sweep
from django_idempotency.signatures import StripeSignature
from django_idempotency.storage.ages import claims_in_flight, needs_review
from django_idempotency.testing.operations import let_time_pass
from example_project.payments.models import Transfer
from tests.support.processes.servers import served

from .stripe_export import reconcile
from .stripe_stand_in import THIN_EVENT, error

pytestmark = pytest.mark.full

SITE = "tests.packages.extras.payments.stripe_site"
SECRET = "whsec_for_tests"
KINDS = {"charge": "payment_intent", "transfer": "transfer", "refund": "refund", "undo": "refund"}
KILLS = {"kill before": "before_call", "kill after": "after_call"}


@pytest.fixture(scope="module")
def markers(tmp_path_factory):
    """The file of each failpoint. It kills the next worker that finds the file missing."""
    folder = tmp_path_factory.mktemp("failpoints")
    return {f"{point}/{call}": folder / f"{point}-{call}" for point in KILLS.values() for call in KINDS}


@pytest.fixture(scope="module")
def api(django_db_setup, shared_stand_in, markers):
    account = {"STRIPE_API_KEY": "sk_test_none", "STRIPE_WEBHOOK_SECRET": SECRET, "STRIPE_URL": shared_stand_in.url}
    failpoints = ",".join(f"{point}:kill@{path}" for point, path in markers.items())
    environment = account | {"ROOT_URLCONF": SITE, "IDEMPOTENCY_FAILPOINTS": failpoints}
    # A request can wait for an early webhook that waits for another one, and one worker may get all of them.
    with patch.dict(load_operations()), served(environment | {"CONN_MAX_AGE": "60"}, threads=4) as server:
        with override_settings(**account):
            run_module(SITE)  # The sweeper runs in this process, and needs the operations.
        yield server


@pytest.fixture(scope="module")
def http(api):
    with httpx.Client(base_url=api.url, headers={"Connection": "close"}, timeout=60) as client:
        yield client


@pytest.fixture
def shop(committed, api, http, stand_in, markers):
    for path in markers.values():
        path.touch()
    printed = len(api.log())
    yield Shop(http, stand_in)
    print(api.log()[printed:])


class Shop:
    def __init__(self, http, stand_in):
        self.http, self.stand_in = http, stand_in
        self.token = Token.objects.create(user=User.objects.create(username="ann"))
        self.webhook_statuses = set()

    def post(self, path, **body):
        headers = {"Authorization": f"Token {self.token}", "Idempotency-Key": str(uuid4())}
        self.request = self.http.build_request("POST", path, json={"amount": 1000} | body, headers=headers)
        return self.retry()

    def retry(self):
        return self.http.send(self.request)

    def deliver(self, events=None):
        for event in self.stand_in.take_events() if events is None else events:
            body = json.dumps(event)
            headers = {**StripeSignature(SECRET).sign(body), "Content-Type": "application/json"}
            self.webhook_statuses.add(self.http.post("events/", content=body, headers=headers).status_code)

    def settle(self):
        """Let customers authenticate and banks pay, and return the events that are not delivered yet."""
        for intent in self.stand_in.all("payment_intent"):
            if intent["status"] in ("requires_action", "processing"):
                self.stand_in.advance(intent, "succeeded")
        for refund in self.stand_in.all("refund", status="pending"):
            self.stand_in.change(refund, "updated", status="succeeded")
        return self.stand_in.take_events()

    def sweep(self, after=timedelta(minutes=2)):
        let_time_pass("default", after)
        list(sweep("default", limit=10))

    def assert_books_agree(self, *, paid=0, refunded=0, transferred=0):
        intents = self.stand_in.all("payment_intent", status="succeeded")
        refunds, transfers = self.stand_in.all("refund", status="succeeded"), self.stand_in.all("transfer")
        totals = [sum(each["amount"] for each in ledger) for ledger in (intents, refunds, transfers)]
        assert totals == [paid, refunded, transferred]
        booked = Transfer.objects.values_list("memo", flat=True)
        assert sorted(booked) == sorted(each["id"] for each in intents + refunds + transfers)
        assert self.webhook_statuses <= {200}
        if self.stand_in.all("payment_intent"):
            assert reconcile(self.stand_in, "--step=charge") == 0
        assert not claims_in_flight("default").exists()


def pay_and_refund(shop, amount=300):
    return shop.post("refunds/", intent=shop.post("payments/", token="card").json()["id"], amount=amount)


def pay_with(token):
    return lambda shop: shop.post("payments/", token=token)


def buy_from(seller):
    return lambda shop: shop.post("payments/", token="card", seller=seller)


FLOWS = {
    # The request, the calls that fail in turn, the final status, and the money that moves.
    "card": (pay_with("card"), ["charge"], 201, {"paid": 1000}),
    "declined card": (pay_with("declined"), ["charge"], 402, {}),
    "3-D Secure": (pay_with("3ds"), ["charge"], 202, {"paid": 1000}),
    "SEPA": (pay_with("sepa"), ["charge"], 202, {"paid": 1000}),
    "refund": (pay_and_refund, ["refund"], 202, {"paid": 1000, "refunded": 300}),
    "purchase": (buy_from("acct_open"), ["transfer"], 201, {"paid": 1000, "transferred": 1000}),
    "undone": (buy_from("acct_closed"), ["charge", "transfer", "undo"], 402, {"paid": 1000, "refunded": 1000}),
}
CASES = [
    (flow, call, fault)
    for flow, (_, calls, _, _) in FLOWS.items()
    for call in calls
    for fault in ("lost answer", "saved 500", "429", *KILLS)
    if (flow, call, fault) != ("undone", "transfer", "saved 500")  # Stripe cannot tell. It has its own test.
]


@pytest.mark.thorough
@pytest.mark.parametrize("webhooks", ["early", "late", "twice", "out of order"])
@pytest.mark.parametrize(("flow", "call", "fault"), CASES)
def test_the_books_agree_with_stripe_after_a_fault_at_a_call(shop, stand_in, markers, flow, call, fault, webhooks):
    start, _, status, money = FLOWS[flow]
    # A look-up or an event can find that the money has moved before the operation finishes.
    may_find_the_end = fault == "saved 500" or webhooks == "out of order"
    statuses = (201, 202) if status == 202 and may_find_the_end else (status,)
    if webhooks == "early":
        stand_in.before_answer = lambda: shop.deliver(shop.settle())
    if fault in KILLS:
        markers[f"{KILLS[fault]}/{call}"].unlink()
        with pytest.raises(httpx.TransportError):
            start(shop)
    else:
        stand_in.faults[KINDS[call]] = [error(429) if fault == "429" else fault]
        is_answered = webhooks == "early" and fault != "429" and (flow, call) != ("undone", "transfer")
        assert start(shop).status_code in (statuses if is_answered else (503,))
        assert not stand_in.faults[KINDS[call]]

    def deliver():
        events = shop.settle()
        shop.deliver({"twice": events * 2, "out of order": events[::-1]}.get(webhooks, events))

    if webhooks == "late":  # The sweeper must do without them.
        shop.sweep()
        assert not claims_in_flight("default").exists()
    else:
        deliver()
        let_time_pass("default", timedelta(minutes=2))
    if (fault, webhooks) == ("429", "early"):  # An event takes a held key over, also from a retry that is running.
        assert shop.retry().status_code in (409, *statuses)
    assert shop.retry().status_code in statuses
    deliver()
    shop.assert_books_agree(**money)


@pytest.mark.parametrize(
    ("amount", "token", "code"), [(30, "card", "amount_too_small"), (1000, "missing", "resource_missing")]
)
def test_an_invalid_payment_is_refused_at_once(shop, stand_in, amount, token, code):
    response = shop.post("payments/", amount=amount, token=token)
    assert (response.status_code, response.json()["code"], shop.retry().json()) == (402, code, response.json())
    assert len(stand_in.posts) == 1
    shop.assert_books_agree()


@pytest.mark.parametrize("token", ["3ds", "sepa"])
def test_a_pending_payment_finishes_its_operation(shop, token):
    assert shop.post("payments/", token=token).status_code == 202
    assert not claims_in_flight("default").exists()


def test_a_refund_of_more_than_was_paid_is_refused(shop):
    assert pay_and_refund(shop, 1001).status_code == 402
    shop.assert_books_agree(paid=1000)


def test_an_outage_gives_up_the_transfer_but_not_the_refund_that_undoes_the_charge(shop, stand_in):
    stand_in.faults = {"transfer": [error(429)], "refund": [error(429)] * 2}
    assert buy_from("acct_open")(shop).status_code == 503
    for _ in range(3):
        shop.sweep(after=timedelta(days=2))
    shop.deliver(shop.settle())
    shop.assert_books_agree(paid=1000, refunded=1000)


def test_a_forbidden_refund_whose_operation_expects_no_decline_needs_review(shop, stand_in):
    stand_in.faults["refund"] = [error(403)]
    assert buy_from("acct_closed")(shop).status_code == 503
    shop.sweep(after=timedelta(minutes=6))
    assert (claims_in_flight("default").filter(needs_review()).count(), stand_in.all("refund")) == (1, [])


def test_a_saved_500_without_a_transfer_needs_review_and_refunds_nothing(shop, stand_in):
    stand_in.faults["transfer"] = ["saved 500"]
    buy_from("acct_closed")(shop)
    shop.deliver()
    shop.sweep()
    shop.sweep(after=timedelta(hours=18))
    assert (claims_in_flight("default").filter(needs_review()).count(), stand_in.all("refund")) == (1, [])


def test_a_charge_that_cannot_be_undone_needs_review(shop, stand_in):
    stand_in.faults["refund"] = [error(400, "charge_disputed")]
    assert buy_from("acct_closed")(shop).status_code == 503
    assert claims_in_flight("default").filter(needs_review()).exists()


def test_an_unsigned_event_answers_no_call(shop, stand_in):
    stand_in.faults["payment_intent"] = ["lost answer"]
    assert shop.post("payments/", token="card").status_code == 503
    assert shop.http.post("events/", json=shop.settle()[-1]).is_client_error
    assert not Transfer.objects.exists()


@pytest.mark.parametrize("source", ["list", "event"])
@pytest.mark.parametrize(("status", "response"), [("canceled", 402), ("processing", 202)])
def test_an_unpaid_intent_that_a_500_has_left_pays_no_seller(shop, stand_in, source, status, response):
    stand_in.faults["payment_intent"] = ["saved 500 without effect"]
    assert buy_from("acct_open")(shop).status_code == 503
    ((params, _),) = stand_in.saved.values()
    stand_in.advance(stand_in.add("payment_intent", params, status="requires_confirmation"), status)
    if source == "list":
        shop.sweep()
    else:
        shop.deliver()
    assert shop.retry().status_code == response
    assert "transfer" not in stand_in.posts


def test_the_receiver_accepts_a_thin_event(shop):
    shop.deliver([THIN_EVENT])
    assert shop.webhook_statuses == {200}
