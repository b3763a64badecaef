"""The stand-in for Stripe, with Checkout Sessions, invoices, saved cards, and what dj-stripe retrieves."""

import time

from .stripe_stand_in import Handler, StandIn, error

ACCOUNT = {"id": "acct_shop", "object": "account", "type": "standard", "settings": {"branding": {}}}


class CheckoutStandIn(StandIn):
    def __init__(self):
        super().__init__()
        self.RequestHandlerClass = CheckoutHandler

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
        self.subscription_metadata = {"order": params.get("subscription_data[metadata][order]")}
        return 200, session

    def create_expire(self, params):
        session = self.objects[params["id"]]
        if session["status"] != "open":
            return error(400)
        self.change(session, "expired", status="expired")
        return 200, session

    def complete(self, session, payment_status="paid"):
        self.change(session, "completed", status="complete", payment_status=payment_status)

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


class CheckoutHandler(Handler):
    def do_GET(self):  # noqa: N802 - the name that http.server calls
        if self.server.faults.get("retrieve"):
            self.respond(*self.server.faults["retrieve"].pop(0))
        elif self.name in ("account", ACCOUNT["id"]):
            self.respond(200, ACCOUNT)
        elif self.name == "lines":
            self.respond(200, {"object": "list", "data": self.server.lines, "has_more": False})
        else:
            super().do_GET()

    def read(self, form):
        kind, params = super().read(form)
        return kind.removeprefix("checkout/"), params
