"""What a customer, the bank's staff and the passing of time can do at each stand-in. Only its own ledger counts."""

from django_idempotency.operations import Happened
from django_idempotency.stripe.outcomes import key_of, outcome_of
from tests.packages.extras.stripe_stand_in import error


class Processor:
    """It has no pages and no events."""

    faults = ("lost answer", "lost answer", "lost request", 500, 429, 401)

    def __init__(self, server):
        self.server = server

    def list_amounts(self):
        return [payment["amount"] for payment in self.server.list_charges()]

    def plan(self, faults):
        self.server.faults = list(faults)

    def confirm(self, response, card):
        pass

    def settle(self, succeeds):
        for payment in self.server.payments:
            if payment["status"] == "pending":
                payment["status"] = self.server.paid if succeeds else self.server.failed

    def let_days_pass(self):
        self.server.by_key.clear()

    def take_events(self):
        return []

    def look_up(self, key):
        """Return what a person finds in the bank's dashboard."""
        for payment in self.server.list_charges():
            if payment["key"] == key:
                return Happened(payment)
        return Happened({}, declined=True)


class Stripe:
    faults = ("lost answer", "lost answer", "lost request", "saved 500", "saved 500 without effect", error(429))

    def __init__(self, server):
        self.server = server

    def list_amounts(self):
        intents = self.server.all("payment_intent", status="succeeded")
        sessions = self.server.all("checkout.session", payment_status="paid")
        return [intent["amount"] for intent in intents] + [session["amount_total"] for session in sessions]

    def plan(self, faults):
        self.server.faults = {kind: list(faults) for kind in ("payment_intent", "cancel", "session", "expire")}

    def confirm(self, response, card):
        """Go on in the tab that has got this response: with 3-D Secure, or on Stripe's page."""
        for intent in self.server.all("payment_intent"):
            has_secret = intent["client_secret"].encode() in response.content
            if has_secret and intent["status"] in ("requires_action", "requires_payment_method"):
                self.server.advance(intent, {"declined": "payment_failed", "slow": "processing"}.get(card, "succeeded"))
        for session in self.server.all("checkout.session", status="open", url=response.get("Location")):
            if card != "declined":  # The page asks for another card.
                self.server.complete(session, "unpaid" if card == "slow" else "paid")

    def settle(self, succeeds):
        for intent in self.server.all("payment_intent", status="processing"):
            self.server.advance(intent, "succeeded" if succeeds else "payment_failed")
        for session in self.server.all("checkout.session", status="complete", payment_status="unpaid"):
            if session.get("has_failed"):
                continue
            if succeeds:
                self.server.change(session, "async_payment_succeeded", payment_status="paid")
            else:
                self.server.change(session, "async_payment_failed", has_failed=True)

    def let_days_pass(self):
        self.server.saved.clear()
        for session in self.server.all("checkout.session", status="open"):
            self.server.change(session, "expired", status="expired")

    def take_events(self):
        return self.server.take_events()

    def look_up(self, key):
        for intent in self.server.all("payment_intent"):
            if key_of(intent) == key:
                return outcome_of(intent)
        return Happened(None, declined=True)
