"""A server in the test's process, behind a gateway that can hold an answer back, lose it, or resend a request."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing, contextmanager
from io import BytesIO
from socketserver import ThreadingMixIn
from uuid import uuid4
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.core.handlers.wsgi import WSGIHandler

TIMED_OUT = "504 Gateway Timeout", [("Content-Type", "text/html")], b"<h1>Gateway Timeout</h1>"


class Gateway:
    """It watches the submissions, which are all POSTs but those to addresses that begin with ``/aside``."""

    def __init__(self) -> None:
        self.application = StaticFilesHandler(WSGIHandler())
        self.arrived: list[str] = []
        self.statuses: list[int] = []
        """Of the submissions that have been answered."""
        self.fetched: list[str] = []
        self.answers = threading.Event()
        """While this is clear, Django handles each submission, but the browser does not get the response."""
        self.answers.set()
        self.loses: str | None = None
        """What is lost of the next submission, "request" or "response". The browser gets 504."""
        self.resends = False
        """Django gets the next submission twice, and the browser gets the response that is ready first."""
        self.forbids_keeping = False
        """Makes the browser fetch a page anew after Back."""

    def __call__(self, environ, start_response):
        address = environ["PATH_INFO"]
        if environ["REQUEST_METHOD"] == "POST" and not address.startswith("/aside"):
            status, headers, body = self._submit(environ)
        else:
            status, headers, body = self._ask_django(environ)
            self.fetched.append(address)
        if self.forbids_keeping and not address.startswith("/static"):
            # Chromium keeps even a page with no-store, unless a cookie has changed.
            headers = [*headers, ("Cache-Control", "no-store"), ("Set-Cookie", f"seen={uuid4()}; Path=/")]
        start_response(status, headers)
        return [body]

    def _submit(self, environ):
        lost, self.loses = self.loses, None
        self.arrived.append(environ["PATH_INFO"])
        if lost == "request":
            environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))
        elif self.resends:
            self.resends = False
            response = self._ask_django_twice(environ)
        else:
            response = self._ask_django(environ)
        status, headers, body = TIMED_OUT if lost else response
        self.answers.wait()
        self.statuses.append(int(status[:3]))
        return status, headers, body

    def _ask_django(self, environ):
        head = []
        with closing(self.application(environ, lambda *parts: head.extend(parts))) as response:
            return *head, b"".join(response)

    def _ask_django_twice(self, environ):
        body = environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))
        pool = ThreadPoolExecutor()
        calls = [pool.submit(self._ask_django, environ | {"wsgi.input": BytesIO(body)}) for _ in range(2)]
        pool.shutdown(wait=False)
        return next(as_completed(calls)).result()

    def is_idle(self) -> bool:
        return len(self.statuses) == len(self.arrived)


class Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True  # A browser opens connections that it may never use.
    request_queue_size = 64


class QuietHandler(WSGIRequestHandler):
    def log_message(self, *_):
        pass


@contextmanager
def serving(gateway: Gateway) -> Iterator[int]:
    """Yield the port."""
    with Server(("127.0.0.1", 0), QuietHandler) as server:
        server.set_app(gateway)
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield server.server_port
        finally:
            gateway.answers.set()
            server.shutdown()
