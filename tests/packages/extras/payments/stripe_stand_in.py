"""A stand-in for Stripe's API v1 on loopback, after its documentation: keys, lists, events, and faults on demand.

The confirmation token chooses how a payment goes: "card", "declined", "3ds", "app" or "sepa".
Only "acct_open" takes transfers.

"app" is a method such as MB WAY, which the customer approves on a phone, without the client secret. See
https://docs.stripe.com/payments/mb-way/accept-a-payment.

Assumed, and not found in Stripe's documentation: a cancellation and a confirmation cannot both succeed, a cancellation
ends an approval that is pending in an app, and the name of that approval in ``next_action``.
"""

import json
import re
import time
from contextlib import suppress
from copy import deepcopy
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import RLock, Thread
from urllib.parse import parse_qsl, urlsplit
from uuid import uuid4

from .stripe_types import find_unknown_parameter

DECLINE = {"type": "card_error", "code": "card_declined", "decline_code": "insufficient_funds", "message": "Declined."}
THIN_EVENT = {
    "id": "evt_1",
    "object": "v2.core.event",
    "type": "v2.core.event_destination.ping",
    "created": "2026-01-01T00:00:00Z",
}
FIRST_STATUS = {
    "card": "succeeded",
    "declined": "payment_failed",
    "3ds": "requires_action",
    "app": "requires_action",
    "sepa": "processing",
}


def error(status, code=None, type="invalid_request_error", **more):
    return status, {"error": {"type": type, "code": code, "message": "Refused.", **more}}


class StandIn(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.lock = RLock()
        self.reset()

    def __enter__(self):
        Thread(target=self.serve_forever, args=[0.01], daemon=True).start()
        return self

    def __exit__(self, *exc_info):
        self.shutdown()
        self.server_close()

    def reset(self):
        self.objects, self.saved, self.events, self.posts = {}, {}, [], []
        self.faults = {}
        """What happens to the next POSTs for each kind of object: a response in front of the keys, or "lost request",
        "lost answer", "saved 500" or "saved 500 without effect". Under "retrieve", the responses to the next GETs
        of an object."""
        self.before_answer = lambda: None
        self.clock_offset = 0
        self.gets = []
        self.list_error = None
        self.search_error = None
        self.request_key = None

    def all(self, kind, **fields):
        return [each for each in self.objects.values() if each.items() >= {"object": kind, **fields}.items()]

    def take_events(self):
        events, self.events = self.events, []
        return events

    def change(self, found, event, **fields):
        found.update(fields)
        head = {"id": f"evt_{uuid4().hex}", "object": "event", "type": f"{found['object']}.{event}", "livemode": False}
        head |= {"created": int(time.time()) + self.clock_offset, "request": {"idempotency_key": self.request_key}}
        if found["object"] == "dispute":  # The SDK's list of events has them below "charge".
            head["type"] = f"charge.dispute.{event}"
        self.events.append(head | {"account": found["account"], "data": {"object": deepcopy(found)}})

    def add(self, kind, params, **fields):
        found = {
            "id": f"{kind}_{uuid4().hex}",
            "object": kind,
            "created": int(time.time()) + self.clock_offset,
            **{name: params.get(name) for name in ("account", "amount", "metadata")},
        }
        self.objects[found["id"]] = found
        self.change(found, "created", **fields)
        return found

    def advance(self, intent, status):
        intent["next_action"] = None
        if status == "payment_failed":
            self.change(intent, status, status="requires_payment_method", last_payment_error=DECLINE)
        elif status == "requires_capture":
            self.change(intent, "amount_capturable_updated", status=status, last_payment_error=None)
        else:
            charge = self.add("charge", intent)["id"] if status == "succeeded" else None
            intent["amount_received"] = intent["amount"] if charge else 0
            self.change(intent, status, status=status, latest_charge=charge, last_payment_error=None)

    def confirm(self, intent, token):
        """Confirm an intent with this payment method, as the server or a browser with its secret does."""
        self.advance(intent, FIRST_STATUS[token])
        if token == "app":
            intent["next_action"] = {"type": "mb_way_await_authorization"}

    def list_approvals(self):
        """Return the intents that a customer can approve in an app."""
        return self.all("payment_intent", next_action={"type": "mb_way_await_authorization"})

    def dispute(self, intent, status="lost"):
        """Take a payment back. The intent stays "succeeded": the SDK has no status for this, but a ``Dispute``."""
        dispute = self.add("dispute", {"amount": intent["amount"], "metadata": {}}, status=status)
        self.events.pop()
        self.change(dispute, "created", payment_intent=intent["id"], charge=intent["latest_charge"])
        return dispute

    def post(self, kind, params, key):
        """Return status, body and further headers, or None for no response."""
        self.posts.append(kind)
        unknown = find_unknown_parameter(kind, params)
        if unknown:
            return error(400, "parameter_unknown", param=unknown)
        fault = self.faults[kind].pop(0) if self.faults.get(kind) else None
        if isinstance(fault, tuple):
            return fault
        if fault == "lost request":
            return None
        with self.lock:
            self.request_key = key
            response = self._execute_once(kind, params, (params["account"], key), fault)
            self.request_key = None
        self.before_answer()
        return None if fault == "lost answer" else response

    def _execute_once(self, kind, params, key, fault):
        if kind == "payment_intent" and params["amount"] < 50:  # Validation comes before the key, and is not saved.
            return error(400, "amount_too_small", param="amount")
        if key in self.saved:
            first_params, response = self.saved[key]
            if params != first_params:
                return error(400, type="idempotency_error")
            return *response, {"Idempotent-Replayed": "true"}
        response = None if fault == "saved 500 without effect" else deepcopy(getattr(self, f"create_{kind}")(params))
        if fault in ("saved 500", "saved 500 without effect"):
            response = error(500, type="api_error")
        self.saved[key] = params, response
        return response

    def create_payment_intent(self, params):
        token = params.get("confirmation_token")
        if params.get("confirm") and token not in FIRST_STATUS:
            return error(400, "resource_missing", param="confirmation_token")
        if token == "sepa" and params.get("excluded_payment_method_types[0]") == "sepa_debit":
            return error(400, param="confirmation_token")
        intent = self.add("payment_intent", params, status="requires_payment_method", last_payment_error=None)
        intent["client_secret"] = f"{intent['id']}_secret"
        if not params.get("confirm"):
            return 200, intent
        # Assumed from the SDK's error code: without the customer, a bank that wants 3-D Secure declines.
        if token == "3ds" and params.get("off_session"):
            self.advance(intent, "payment_failed")
            return error(402, "authentication_required", "card_error", payment_intent=intent)
        if token == "card" and params.get("capture_method") == "manual":
            self.advance(intent, "requires_capture")
        else:
            self.confirm(intent, token)
        return error(402, **DECLINE, payment_intent=intent) if token == "declined" else (200, intent)

    def create_capture(self, params):
        self.advance(self.objects[params["id"]], "succeeded")
        return 200, self.objects[params["id"]]

    def create_cancel(self, params):
        # The SDK's docstring of `cancel` allows "processing" only "in rare cases".
        if self.objects[params["id"]]["status"] in ("succeeded", "canceled", "processing"):
            return error(400, "payment_intent_unexpected_state")
        self.advance(self.objects[params["id"]], "canceled")
        return 200, self.objects[params["id"]]

    def create_refund(self, params):
        intent = self.objects[params["payment_intent"]]
        # Assumed: the amount of a failed refund can be refunded again.
        refunds = [each for each in self.all("refund", payment_intent=intent["id"]) if each["status"] != "failed"]
        left = intent["amount"] - sum(each["amount"] for each in refunds)
        amount = params.get("amount", left)
        if intent["status"] != "succeeded" or not 0 < amount <= left:
            return error(400, "amount_too_large")
        return 200, self.add("refund", params, amount=amount, payment_intent=intent["id"], status="pending")

    def create_transfer(self, params):
        if params["destination"] != "acct_open" or not self.all("charge", id=params["source_transaction"]):
            return error(400, "transfers_not_allowed")
        return 200, self.add("transfer", params, destination=params["destination"])

    def create_customer(self, params):
        return (200, self.add("customer", params)) if "@" in params["email"] else error(400, "email_invalid")

    def delete(self, name):
        """A DELETE ignores its key. A canceled subscription can still be retrieved."""
        found = self.objects.get(name)
        if found is None or found.get("status") == "canceled":
            return error(404, "resource_missing")
        if found["object"] == "subscription":
            self.change(found, "deleted", status="canceled")
            return 200, found
        del self.objects[name]
        return 200, {"id": name, "object": found["object"], "deleted": True}

    def search(self, params):
        name, value = re.fullmatch(r"metadata\['(.+)'\]:'(.+)'", params["query"]).groups()
        intents = self.all("payment_intent", account=params["account"])
        found = [each for each in intents if (each["metadata"] or {}).get(name) == value]
        return 200, {"object": "search_result", "data": found, "has_more": False}

    def list(self, kind, params):
        self.gets.append(kind)
        if self.list_error:
            return self.list_error
        if kind == "payment_intents/search":
            return self.search_error or self.search(params)
        filters = {name: params[name] for name in ("account", "payment_intent", "destination") if name in params}
        period = range(int(params.get("created[gte]", 0)), int(params.get("created[lt]", 2**40)))
        found = [each for each in reversed(self.all(kind, **filters)) if each["created"] in period]
        if "starting_after" in params:
            found = found[found.index(self.objects[params["starting_after"]]) + 1 :]
        limit = int(params.get("limit", 10))  # The default is from the SDK's docstring.
        return 200, {"object": "list", "url": f"/v1/{kind}s", "data": found[:limit], "has_more": len(found) > limit}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        is_retrieval = self.name in self.server.objects
        if is_retrieval and self.server.faults.get("retrieve"):
            self.respond(*self.server.faults["retrieve"].pop(0))
        elif is_retrieval:
            self.respond(200, self.server.objects[self.name])
        elif re.match(r"/v1/(subscriptions|payment_intents|refunds|checkout/sessions)/(?!search)", self.path):
            self.respond(*error(404, "resource_missing"))
        else:
            self.respond(*self.server.list(*self.read(urlsplit(self.path).query)))

    def do_DELETE(self):
        faults = self.server.faults.get("delete") or [None]
        fault = faults.pop(0)
        if fault == "lost request":
            return
        response = self.server.delete(self.name)
        if fault != "lost answer":
            self.respond(*response)

    @property
    def name(self):
        return urlsplit(self.path).path.rpartition("/")[2]

    def do_POST(self):
        form = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if response := self.server.post(*self.read(form), self.headers["Idempotency-Key"]):
            self.respond(*response)

    def read(self, form):
        params = {"account": self.headers["Stripe-Account"], "metadata": {}}
        for name, value in parse_qsl(form):
            if name.startswith("metadata["):
                params["metadata"][name.removeprefix("metadata[")[:-1]] = value
            else:
                params[name] = int(value) if name == "amount" else value
        if action := re.fullmatch(r"/v1/(?:payment_intents|checkout/sessions)/(.+)/(capture|cancel|expire)", self.path):
            return action[2], params | {"id": action[1]}
        return urlsplit(self.path).path.removeprefix("/v1/").removesuffix("s"), params

    def respond(self, status, body, headers=None):
        with suppress(OSError):  # The client has timed out.
            self.send_response(status)
            for name, value in (headers or {}).items():
                self.send_header(name.lower(), value)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    def log_message(self, *arguments):
        pass
