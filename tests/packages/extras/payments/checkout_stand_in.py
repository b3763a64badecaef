"""The stand-in for Stripe, with Checkout Sessions, invoices, saved cards, and what dj-stripe retrieves.

From the SDK's docstrings: a session names its intent only in the mode "payment", and otherwise its subscription and its
invoice. From https://docs.stripe.com/billing/subscriptions/overview: if the first debit of a subscription fails, its
invoice is voided and the subscription stays active.

Assumed: a session stays "complete" and "unpaid" after its debit has failed, and a capture is refused with
``payment_intent_unexpected_state`` unless the intent has the status "requires_capture".
"""

import time

from .stripe_stand_in import Handler, StandIn, error

ACCOUNT = {"id": "acct_shop", "object": "account", "type": "standard", "settings": {"branding": {}}}


class CheckoutStandIn(StandIn):
    def __init__(self):
        super().__init__()
        self.RequestHandlerClass = CheckoutHandler

    def reset(self):
        super().reset()
        self.session_intents = {}
        """The intent of each session, also of one that does not name it."""

    def post(self, kind, params, key):
        if kind == "session":
            lifetime = int(params["expires_at"]) - time.time() - self.clock_offset
            if not 30 * 60 <= lifetime <= 24 * 3600:
                return error(400, param="expires_at")
        return super().post(kind, params, key)

    def create_session(self, params):
        session = self.add("checkout.session", params, status="open", payment_status="unpaid", customer=None)
        self.events.pop()  # Stripe has no event for a new session.
        session["amount_total"] = int(params["line_items[0][price_data][unit_amount]"])
        session.update(url=f"{self.url}/pay/{session['id']}", success_url=params["success_url"], mode=params["mode"])
        session.update(payment_intent=None, subscription=None, invoice=None)
        self.subscription_metadata = {"order": params.get("subscription_data[metadata][order]")}
        return 200, session

    def create_expire(self, params):
        session = self.objects[params["id"]]
        if session["status"] != "open":
            return error(400)
        self.change(session, "expired", status="expired")
        return 200, session

    def complete(self, session, payment_status="paid"):
        """Pay on Stripe's page. "unpaid" begins a debit. Only the session's event is sent."""
        if "url" in session and session["id"] not in self.session_intents and payment_status != "no_payment_required":
            count = len(self.events)
            self.begin_payment(session, is_paid=payment_status == "paid")
            del self.events[count:]
        self.change(session, "completed", status="complete", payment_status=payment_status)

    def begin_payment(self, session, is_paid):
        intent = self.add("payment_intent", {"amount": session["amount_total"], "metadata": {}})
        self.advance(intent, "succeeded" if is_paid else "processing")
        self.session_intents[session["id"]] = intent
        if session["mode"] == "payment":
            session["payment_intent"] = intent["id"]
            return
        parent = {"type": "subscription_details", "subscription_details": {"metadata": session["metadata"]}}
        line = {"amount": session["amount_total"], "period": {"end": int(time.time()) + 30 * 24 * 3600}}
        lines = {"object": "list", "data": [line], "has_more": False}
        invoice = self.add("invoice", {}, status="paid" if is_paid else "open", parent=parent, lines=lines)
        subscription = self.add("subscription", {"metadata": session["metadata"]}, status="active")
        session.update(invoice=invoice["id"], subscription=subscription["id"])

    def end_debit(self, session, succeeds):
        self.advance(self.session_intents[session["id"]], "succeeded" if succeeds else "payment_failed")
        if session["invoice"]:
            event, status = ("paid", "paid") if succeeds else ("voided", "void")
            self.change(self.objects[session["invoice"]], event, status=status)
        if succeeds:
            self.change(session, "async_payment_succeeded", payment_status="paid")
        else:
            self.change(session, "async_payment_failed")

    def pay_invoice(self, billing_reason, *lines):
        """Pay an invoice for the subscription of the latest session. A line is an amount and the end of its period."""
        self.lines = [{"amount": amount, "period": {"end": int(end.timestamp())}} for amount, end in lines]
        parent = {"type": "subscription_details", "subscription_details": {"metadata": self.subscription_metadata}}
        customer = self.add("customer", {"metadata": {}})
        invoice = self.add("invoice", {}, billing_reason=billing_reason, parent=parent, customer=customer["id"])
        self.change(
            invoice,
            "paid",
            status="paid",
            lines={"object": "list", "data": self.lines[:10], "has_more": len(lines) > 10},
        )
        return invoice

    def create_payment_intent(self, params):
        return super().create_payment_intent({"confirmation_token": params.get("payment_method")} | params)

    def create_capture(self, params):
        if self.objects[params["id"]]["status"] != "requires_capture":
            return error(400, "payment_intent_unexpected_state")
        return super().create_capture(params)

    def list(self, kind, params):
        status, body = super().list(kind, params)
        if status == 200 and "status" in params:
            body["data"] = [each for each in body["data"] if each["status"] == params["status"]]
        return status, body


class CheckoutHandler(Handler):
    def do_GET(self):  # noqa: N802 - the name that http.server calls
        if self.name in ("account", ACCOUNT["id"]):
            self.respond(200, ACCOUNT)
        elif self.name == "lines":
            self.respond(200, {"object": "list", "data": self.server.lines, "has_more": False})
        else:
            super().do_GET()

    def read(self, form):
        kind, params = super().read(form)
        return kind.removeprefix("checkout/"), params
