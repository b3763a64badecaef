"""The storefront against localstripe, a fake that does not share the assumptions of our own stand-in.

localstripe has no idempotency keys, so no answer is lost here. It has no disputes either, so their list is replaced.
"""

from datetime import date, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from uuid import uuid4

import pytest
import requests
import stripe
from django.contrib.auth.models import User
from django.core import mail
from django.db.models import F
from django.test import Client

from example_project.storefront.models import Order, Payment, Refund
from tests.support.processes.localstripe import serve_localstripe

from .bookshop_helpers import SECRET
from .paying.storefront import load

pytestmark = pytest.mark.full

GOOD_CARD, DECLINED_CARD = "4242424242424242", "4000000000000341"


class Store:
    def __init__(self, browser):
        self.browser = browser
        self.stripe = load("account").STRIPE.client.v1
        order = browser.post("/shop/orders/", {"items": ["teapot"]}, "application/json").json()
        self.url = f"/shop/orders/{order['id']}/"

    def add_card(self, number):
        card = {"number": number, "exp_month": 12, "exp_year": 2099, "cvc": "123"}
        return self.stripe.payment_methods.create({"type": "card", "card": card}).id

    def press_pay(self, amount=3000):
        return self.browser.post(f"{self.url}pay/", {"amount": amount}, "application/json")

    def pay(self, number, amount=3000):
        """Do what Stripe.js does, but in two requests: localstripe's ``confirm`` takes no payment method."""
        intent = self.press_pay(amount).json()["client_secret"].partition("_secret_")[0]
        self.stripe.payment_intents.update(intent, {"payment_method": self.add_card(number)})
        self.stripe.payment_intents.confirm(intent)

    def show(self):
        body = self.browser.get(self.url).json()
        return body["status"], body["payment"]

    def refund(self, total, key=None):
        body, headers = {"total": total}, {"Idempotency-Key": key or str(uuid4())}
        return self.browser.post(f"{self.url}refunds/", body, "application/json", headers=headers).status_code

    def list_intents(self):
        return sorted((intent.amount, intent.status) for intent in self.stripe.payment_intents.list())


class Webhook(BaseHTTPRequestHandler):
    """Pass an event to the shop, with the signature that localstripe has made."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        headers = {"Stripe-Signature": self.headers["Stripe-Signature"]}
        self.send_response_only(Client().post("/shop/events/", body, "application/json", headers=headers).status_code)
        self.end_headers()


@pytest.fixture
def localstripe():
    """One for each test, because localstripe sends its events a second late, when the next test may have begun."""
    with serve_localstripe() as url:
        yield url


@pytest.fixture
def store(shop, localstripe, monkeypatch):
    # The example can be imported only once, and its client has the address of our own stand-in.
    monkeypatch.setitem(load("account").STRIPE.client._requestor._options.base_addresses, "api", localstripe)
    monkeypatch.setattr(load("account").STRIPE.client.v1.disputes, "list", lambda params: [])
    User.objects.update(is_staff=True, email="ann@example.com")
    return Store(shop.browser)


def test_two_presses_reach_one_intent_and_a_paid_order_cannot_be_paid_again(store):
    assert store.press_pay().json() == store.press_pay().json()
    store.pay(GOOD_CARD)
    assert (store.press_pay().status_code, store.show()) == (409, ("paid", None))
    assert (store.list_intents(), len(mail.outbox)) == ([(3000, "succeeded")], 1)


def test_an_event_that_localstripe_has_signed_marks_the_order_as_paid(store, localstripe):
    with HTTPServer(("127.0.0.1", 0), Webhook) as server:
        endpoint = {"url": f"http://127.0.0.1:{server.server_port}/", "secret": SECRET}
        requests.post(f"{localstripe}/_config/webhooks/shop", json=endpoint).raise_for_status()
        store.pay(GOOD_CARD)
        assert Order.objects.get().status == "paying"
        server.timeout = 60
        server.handle_request()
    assert (Order.objects.get().status, len(mail.outbox)) == ("paid", 1)


def test_a_declined_card_leaves_the_order_its_intent(store):
    with pytest.raises(stripe.CardError):
        store.pay(DECLINED_CARD)
    assert (store.show(), store.press_pay().status_code) == (("paying", "requires_payment_method"), 202)
    assert store.list_intents() == [(3000, "requires_payment_method")]


def test_a_changed_cart_cancels_the_intent_and_the_new_amount_is_paid(store):
    store.press_pay()
    assert store.browser.put(store.url, {"items": ["tea"]}, "application/json").status_code == 204
    store.pay(GOOD_CARD, amount=1000)
    load("jobs").check_payments()
    assert (Order.objects.get().status, store.list_intents()) == ("paid", [(1000, "succeeded"), (3000, "canceled")])


def test_the_periodic_job_cancels_an_abandoned_intent(store):
    store.press_pay()
    Payment.objects.update(tried_at=F("tried_at") - timedelta(days=8))
    load("jobs").check_payments()
    assert (store.show(), store.list_intents()) == (("open", None), [(3000, "canceled")])


def test_a_retry_and_an_old_form_refund_nothing_and_a_new_form_refunds_again(store):
    store.pay(GOOD_CARD)
    assert store.show() == ("paid", None)
    key = str(uuid4())
    statuses = [store.refund(1000, key), store.refund(1000, key), store.refund(1000), store.refund(2000)]
    assert statuses == [201, 201, 409, 201]
    at_stripe = [(each.metadata["shop_refund"], each.amount, each.status) for each in store.stripe.refunds.list()]
    assert sorted(at_stripe) == sorted(Refund.objects.values_list("id", "amount", "status"))
    assert [each[1:] for each in at_stripe] == [(1000, "succeeded")] * 2


def test_an_order_is_open_after_a_decline_and_another_saved_card_pays_it_once(store):
    customer = store.stripe.customers.create().id
    declined, good = store.add_card(DECLINED_CARD), store.add_card(GOOD_CARD)

    def charge(card, day):
        order = Order.objects.get()
        arguments = {"order_id": order.pk, "day": date(2027, 1, day), "customer": customer, "card": card}
        return load("saved_cards").charge_saved_card(**arguments).status, order.status

    assert charge(declined, 1) == (402, "open")
    assert [charge(good, 2), charge(good, 2), charge(good, 3)] == [(201, "paid"), (201, "paid"), (409, "paid")]
    # Unlike Stripe, localstripe names no intent in a decline, so the shop cannot cancel it.
    assert store.list_intents() == [(3000, "requires_payment_method"), (3000, "succeeded")]
