"""The clients and the bank. Each keeps a log of its own, and knows nothing of the package."""

import json
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Event, Lock, Thread
from uuid import uuid4

from .processes import PATIENCE, ask
from .verdict import is_answer

CLIENTS = 6


class Log:
    def __init__(self, path):
        self.path, self.lock = path, Lock()
        path.touch()

    def add(self, *fields):
        with self.lock, self.path.open("a") as file:
            print(json.dumps(fields), file=file)

    def read(self):
        with self.lock:
            return [json.loads(line) for line in self.path.read_text().splitlines()]


class Bank(HTTPServer):
    """Makes one charge for each key."""

    def __init__(self, folder):
        super().__init__(("127.0.0.1", 0), Teller)
        self.charges, self.log = {}, Log(folder / "bank.jsonl")
        Thread(target=self.serve_forever, daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()


class Teller(BaseHTTPRequestHandler):
    def do_POST(self):
        key, charges = self.headers["Idempotency-Key"], self.server.charges
        intent = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if not intent:  # the worker was killed between headers and body
            return
        if key not in charges:
            charges[key] = str(uuid4())
            self.server.log.add(intent, charges[key])
        with suppress(OSError):
            self.send_response(201)
            self.end_headers()
            self.wfile.write(charges[key].encode())

    def log_message(self, *arguments):
        pass


class Clients:
    def __init__(self, port, folder):
        self.port, self.log = port, Log(folder / "clients.jsonl")
        self.answered, self.given_up = [], set()
        self.finishing, self.closed = Event(), Event()
        self.pool = ThreadPoolExecutor(2 * CLIENTS)
        self.shopping = [self.pool.submit(self.shop) for _ in range(CLIENTS)]

    def shop(self):
        while not self.finishing.wait(random.uniform(0, 2)):
            intent = f"{random.choice(['order', 'payment'])}-{uuid4().hex}"
            double_click = self.pool.submit(self.insist, intent) if random.random() < 0.2 else None
            if self.insist(intent):
                self.answered.append(intent)
            if double_click:
                double_click.result()
            if self.answered and random.random() < 0.3:
                self.insist(random.choice(self.answered[-100:]))

    def insist(self, intent):
        deadline = time.monotonic() + PATIENCE
        while not self.closed.is_set() and time.monotonic() < deadline:
            status, body = ask(self.port, f"/{intent.partition('-')[0]}/{intent}", intent)
            self.log.add(intent, status, body)
            if is_answer(status):
                return True
            self.closed.wait(1)
        self.given_up.add(intent)
        return False

    def finish(self):
        self.finishing.set()
        for client in self.shopping:
            client.result()

    def repeat_all(self):
        """Stop at the first that is stuck: thousands might each use up their patience."""
        list(self.pool.map(lambda intent: self.given_up or self.insist(intent), self.answered))

    def close(self):
        self.finishing.set()
        self.closed.set()
        self.pool.shutdown(cancel_futures=True)
