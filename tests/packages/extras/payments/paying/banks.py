"""What a customer, the bank's staff and the passing of time can do at each stand-in. Only its own ledger counts."""

from uuid import uuid4

from django_idempotency.operations import Happened
from django_idempotency.stripe.outcomes import key_of, outcome_of
from tests.packages.extras.payments.stripe_stand_in import error

REFUNDED_BY_HAND = 300


class Processor:
    """It has no pages and no events."""

    faults = ("lost answer", "lost answer", "lost request", 500, 429, 401)

    def __init__(self, server):
        self.server = server

    def make_token(self, card):
        return f"{card} {uuid4()}"

    def list_amounts(self):
        return [payment["amount"] for payment in self.server.list_charges()]

    def list_open(self):
        return [payment for payment in self.server.payments if payment["status"] == "pending"]

    def plan(self, faults):
        self.server.faults = list(faults)

    def confirm(self, response, card):
        pass

    def approve_in_the_app(self):
        pass

    def settle(self, succeeds):
        for payment in self.server.payments:
            if payment["status"] == "pending":
                payment["status"] = self.server.paid if succeeds else self.server.failed

    def let_days_pass(self, days):
        self.server.by_key.clear()

    def take_events(self):
        return []

    def look_up(self, key):
        """Return what a person finds in the bank's dashboard, which may be a pending payment."""
        for found in self.server.payments + self.server.refunds:
            if found["key"] == key:
                return Happened(found, declined=found["status"] == self.server.failed)
        return Happened({}, declined=True)


class Stripe:
    faults = ("lost answer", "lost answer", "lost request", "saved 500", "saved 500 without effect", error(429))
    faulty_requests = ("payment_intent", "cancel", "capture", "refund", "transfer", "session", "expire")
    waiting = ("requires_action", "requires_payment_method")

    def __init__(self, server):
        self.server = server

    def make_token(self, card):
        return {"good": "card", "slow": "sepa"}.get(card, card)

    def list_amounts(self):
        return [intent["amount"] for intent in self.server.all("payment_intent", status="succeeded")]

    def list_open(self):
        intents = self.server.all("payment_intent")
        return [intent for intent in intents if intent["status"] not in ("succeeded", "canceled")]

    def list_refunds(self):
        return [(refund["amount"], refund["status"]) for refund in self.server.all("refund")]

    def plan(self, faults):
        self.server.faults = {kind: list(faults) for kind in self.faulty_requests}
        self.server.faults["retrieve"] = [fault for fault in faults if isinstance(fault, tuple)]

    def confirm(self, response, card):
        """Go on in the tab that has got this response, if it has the secret of an intent."""
        for intent in self.server.all("payment_intent"):
            secret = intent.get("client_secret")
            if secret and secret.encode() in response.content and intent["status"] in self.waiting:
                self.server.confirm(intent, self.make_token(card))

    def approve_in_the_app(self):
        for intent in self.server.list_approvals():
            self.server.advance(intent, "succeeded")

    def refund_in_the_dashboard(self):
        """Refund three euros, which no recipe is asked for."""
        for intent in self.server.all("payment_intent", status="succeeded"):
            if not self.server.all("refund", amount=REFUNDED_BY_HAND):
                self.server.create_refund({"payment_intent": intent["id"], "amount": REFUNDED_BY_HAND, "metadata": {}})

    def return_a_refund(self):
        """A refund can fail after it has succeeded: https://docs.stripe.com/refunds#failed-refunds."""
        for refund in self.server.all("refund", status="succeeded")[:1]:
            self.server.change(refund, "failed", status="failed")

    def settle(self, succeeds):
        for intent in self.server.all("payment_intent", status="processing"):
            self.server.advance(intent, "succeeded" if succeeds else "payment_failed")
        for refund in self.server.all("refund", status="pending"):
            self.server.change(refund, "updated", status="succeeded" if succeeds else "failed")

    def let_days_pass(self, days):
        self.server.saved.clear()
        for each in self.server.objects.values():
            each["created"] -= days * 24 * 3600

    def take_events(self):
        return self.server.take_events()

    def look_up(self, key):
        """Return what a person finds in the bank's dashboard."""
        for kind in ("payment_intent", "refund", "transfer"):
            for found in self.server.all(kind):
                if key_of(found) == key:
                    return outcome_of(found)
        return Happened(None, declined=True)
