"""The guide's payment through the real stripe-python, at a stand-in for its API."""

import json
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from urllib.parse import parse_qsl

import pytest

from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.core.values import as_stored
from tests.support.recipes import run_recipe

stripe = pytest.importorskip("stripe")

pytestmark = pytest.mark.full


@pytest.fixture
def intents():
    return {}


@pytest.fixture
def stripe_client(intents, monkeypatch):
    class Api(BaseHTTPRequestHandler):
        def do_POST(self):
            order = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
            key, card = self.headers["Idempotency-Key"], order["payment_method"]
            if card == "declined":
                self.answer(402, {"error": {"type": "card_error", "code": "card_declined"}})
                return
            is_lost = card == "answer lost" and key not in intents
            intent = {"object": "payment_intent", "id": f"pi_{len(intents)}", "status": "succeeded", "metadata": {}}
            intents.setdefault(key, intent | {"amount": int(order["amount"])})
            if not is_lost:
                self.answer(200, intents[key])

        def answer(self, status, body):
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    with HTTPServer(("127.0.0.1", 0), Api) as server:
        Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}"
        yield stripe.StripeClient("sk_test_none", base_addresses={"api": address}, max_network_retries=0)
        server.shutdown()


@pytest.fixture
def charge(workshop, stripe_client):
    def book(intent, status, amount):
        return workshop.effect(f"{intent} {status}", amount)

    shown = run_recipe("values.md", "import stripe", client=stripe_client, book=book).charge
    return workshop.redeclare(shown, shown.definition.function, downstream_takes_keys=True)


@pytest.mark.parametrize("card", ["good", "answer lost"])
def test_a_payment_intent_is_charged_and_booked_once(workshop, charge, intents, card):
    if card == "answer lost":
        with pytest.raises(OutcomeUnknown):
            workshop.run(charge, amount=Decimal("35.10"), card=card)
        workshop.lapse()
        assert workshop.swept().reason == ""
    for _ in range(2):
        assert repr(workshop.run(charge, amount=Decimal("35.10"), card=card).data) == "Decimal('35.10')"
    assert ([each["amount"] for each in intents.values()], workshop.effects) == ([3510], ["pi_0 succeeded"])


def test_a_declined_card_is_answered_and_not_booked(workshop, charge):
    answer = workshop.run(charge, amount=Decimal(1), card="declined")
    assert (answer.status, answer.data, workshop.effects) == (402, {"code": "card_declined"}, [])


def test_a_subscription_keeps_its_items_and_their_decimals():
    price = {"object": "price", "unit_amount_decimal": Decimal("0.30")}
    sent = {"id": "sub_1", "items": {"object": "list", "data": [{"object": "subscription_item", "price": price}]}}
    assert as_stored(stripe.Subscription.construct_from(sent, "sk_test_none"), "it") == sent


def test_a_pydantic_model_becomes_a_dictionary_with_its_decimals():
    pydantic = pytest.importorskip("pydantic")
    model = pydantic.create_model("Fee", fee=(Decimal, ...), url=(pydantic.HttpUrl, ...))
    sent = {"fee": Decimal("0.30"), "url": "https://shop.example/"}
    assert as_stored(model(**sent), "it") == sent
