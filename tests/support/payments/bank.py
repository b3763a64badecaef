"""A card processor on loopback that takes keys, and finds and cancels payments.

A token that begins with "declined" fails, and one that begins with "slow" stays pending. Any other pays.
It is the imaginary processor of the guide, so all its behaviour is assumed.
"""

import json
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock, Thread
from urllib.parse import parse_qsl, urlsplit


class Bank(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.lock = Lock()
        self.paid, self.failed = "paid", "failed"
        self.present = lambda found: found
        """Return the body of the response to a search."""
        self.reset()

    def __enter__(self):
        Thread(target=self.serve_forever, args=[0.01], daemon=True).start()
        return self

    def __exit__(self, *exc_info):
        self.shutdown()
        self.server_close()

    def imitate_the_example(self):
        """Answer as the processor of ``example_project/payments/gateway.py``."""
        self.paid, self.failed = "succeeded", "declined"
        self.present = lambda found: {"charges": found}

    def reset(self):
        self.payments, self.by_key, self.cancelled, self.keys_sent = [], {}, set(), []
        self.refunds, self.faults = [], []
        """What the next requests meet: "lost request", "lost answer", or an HTTP status.

        A new refund can also meet "declined refund" or "slow refund".
        """
        self.decline_status = 402
        self.search_lags = self.search_is_down = False

    def list_charges(self):
        return [payment for payment in self.payments if payment["status"] == self.paid]

    def post(self, path, key, body):
        """Return the status and the body, or None for no response."""
        self.keys_sent.append(key)
        fault = self.faults.pop(0) if self.faults else None
        if fault == "lost request":
            return None
        if isinstance(fault, int):
            return fault, {}
        if path.endswith("/cancel"):
            response = self.cancel(path.split("/")[2])
        elif path == "/refunds":
            response = self.refund(key, json.loads(body), fault)
        else:
            response = self.pay(key, json.loads(body))
        return None if fault == "lost answer" else response

    def pay(self, key, asked):
        if key not in self.by_key:
            token = asked.get("token") or asked.get("account") or asked["card"]
            status = self.paid
            if token.startswith("declined") or key in self.cancelled:
                status = self.failed
            elif token.startswith("slow"):
                status = "pending"
            number = len(self.payments)
            self.by_key[key] = {**asked, "key": key, "id": f"pay_{number}", "status": status, "created": time.time()}
            self.payments.append(self.by_key[key])
        payment = self.by_key[key]
        return (self.decline_status if payment["status"] == self.failed else 201), payment

    def refund(self, key, asked, fault):
        """It refunds a payment as often as it is asked to, so that only the shop can prevent a second refund."""
        if key not in self.by_key:
            status = {"declined refund": "failed", "slow refund": "pending"}.get(fault, "succeeded")
            self.by_key[key] = {**asked, "key": key, "status": status}
            self.refunds.append(self.by_key[key])
        return 201, self.by_key[key]

    def cancel(self, key):
        found = [payment for payment in self.payments if payment["key"] == key]
        if any(payment["status"] == self.paid for payment in found):
            return 409, {}
        self.cancelled.add(key)
        for payment in found:
            payment["status"] = self.failed
        return 200, {}

    def retrieve(self, payment_id):
        found = [payment for payment in self.payments if payment["id"] == payment_id]
        return (200, found[0]) if found else (404, {})

    def list_refunds(self, charge):
        return 200, {"refunds": [refund for refund in self.refunds if refund["charge"] == charge]}

    def search(self, query):
        if self.search_is_down:
            return 500, []
        payments = self.by_key.values() if "key" in query else self.payments
        found = [payment for payment in payments if payment.items() >= query.items()]
        return 200, self.present([] if self.search_lags else found)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        with self.server.lock:
            if url.path.endswith("/refunds"):
                self.respond(*self.server.list_refunds(url.path.split("/")[2]))
            elif url.path.startswith(("/payments/", "/charges/")):
                self.respond(*self.server.retrieve(url.path.split("/")[2]))
            else:
                self.respond(*self.server.search(dict(parse_qsl(url.query))))

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with self.server.lock:
            response = self.server.post(self.path, self.headers["Idempotency-Key"], body)
            if response:
                self.respond(*response)

    def respond(self, status, body):
        with suppress(OSError):  # The worker was killed.
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    def log_message(self, *arguments):
        pass
