"""Two banks behind one port. They keep books of their own, and know nothing of the package."""

import time
from collections import Counter
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from math import inf
from random import Random
from threading import Lock, Thread
from typing import NamedTuple
from uuid import uuid4


class Call(NamedTuple):
    at: float
    sender: str
    status: int | None
    """None if the caller gets no answer."""


class Bank:
    """Makes one charge for each key."""

    def __init__(self):
        self.hangs = False
        self.seconds = 0.02
        self.calls_a_second = inf
        self.error_rate = 0.0
        self.random = Random(0)
        self.charges = {}
        self.calls = []
        self.calls_by_second = Counter()
        self.lock = Lock()

    def receive(self, intent, key, sender):
        """Return the status and the body."""
        with self.lock:
            status = self.choose_status(sender)
            self.calls.append(Call(time.monotonic(), sender, status))
            charges_silently = status in (None, 500) and len(self.calls) % 2 == 0
            if status != 201 and not charges_silently:
                return status, ""
            _, charge = self.charges.setdefault(key, (intent, str(uuid4())))
            return status, charge

    def choose_status(self, sender):
        if self.hangs:
            return None
        if sender == "customers":  # so that a healthy payment needs a sweeper too
            return 429
        second = int(time.monotonic())
        self.calls_by_second[second] += 1
        if self.calls_by_second[second] > self.calls_a_second:
            return 429
        if self.random.random() < self.error_rate:
            return 500
        return 201

    def count_calls(self, status):
        return Counter(call.sender for call in self.calls if call.status == status)


class Banks(ThreadingHTTPServer):
    request_queue_size = 512

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Teller)
        self.troubled, self.healthy = Bank(), Bank()
        Thread(target=self.serve_forever, daemon=True).start()

    def list_charges(self):
        return [*self.troubled.charges.values(), *self.healthy.charges.values()]

    def close(self):
        self.shutdown()
        self.server_close()


class Teller(BaseHTTPRequestHandler):
    def do_POST(self):
        _, name, intent = self.path.split("/")
        bank = getattr(self.server, name)
        status, body = bank.receive(intent, self.headers["Idempotency-Key"], self.headers["User-Agent"])
        with suppress(OSError):
            if status is None:
                self.rfile.read()  # until the caller hangs up
                return
            time.sleep(bank.seconds)
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body.encode())

    def log_message(self, *arguments):
        pass
