"""The request that is repeated, who sends it, and how it is sent several times at once."""

import json
import os
import signal
import traceback
import warnings
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from copy import copy
from dataclasses import dataclass, field, replace
from multiprocessing import Pipe, get_context
from multiprocessing.connection import Connection
from threading import Barrier
from typing import Any
from uuid import uuid4

from django.apps import apps
from django.contrib.auth import get_user_model
from django.core.serializers.json import DjangoJSONEncoder
from django.db import connections, transaction
from django.http import HttpResponse
from django.test.client import BOUNDARY, MULTIPART_CONTENT, encode_multipart
from django.utils.encoding import force_bytes
from rest_framework.test import APIClient

from .. import failpoints
from ..conf import current

Send = Callable[[], HttpResponse]
Sign = Callable[[bytes, Mapping[str, str]], Mapping[str, str]]

_WORKER_TIMEOUT = 60
"""Seconds until a worker that hangs ends itself."""


@dataclass(frozen=True)
class Request:
    method: str
    url: str
    body: str | bytes
    content_type: str
    headers: dict[str, str]
    sign: Sign | None = field(default=None, repr=False)

    def with_signature(self) -> Request:
        if self.sign is None:
            return self
        return replace(self, headers={**self.headers, **self.sign(force_bytes(self.body), self.headers)})

    def send(self, client: APIClient) -> HttpResponse:
        # We copy the client, because it keeps the exception of its last request, and threads would mix those up.
        send: Callable[..., HttpResponse] = copy(client).generic  # Its stub takes no bytes.
        headers = self.with_signature().headers
        return send(self.method, self.url, self.body, content_type=self.content_type, headers=headers)


def encode(data: Any, format: str) -> tuple[str | bytes, str]:
    if format == "multipart":
        return encode_multipart(BOUNDARY, data), MULTIPART_CONTENT
    if format != "json":
        raise ValueError(f"The format must be json or multipart, not {format}.")
    if data is None or isinstance(data, str | bytes):
        return data or b"", "application/json"
    return json.dumps(data, cls=DjangoJSONEncoder), "application/json"


class RetrySafetyClient(APIClient):
    """A rehearsal leaves this client alone, because ``RetrySafety`` arranges its own retries."""


def client_of(user: Any) -> APIClient:
    client = RetrySafetyClient(raise_request_exception=False)
    if user is not None:
        client.force_authenticate(user)  # for the REST framework
        if isinstance(user, get_user_model()) and apps.is_installed("django.contrib.sessions"):
            client.force_login(user)  # for all other views
    return client


def make_stranger(user: object) -> object:
    """Return a new user, or None if the project's users need more than a name."""
    if user is None:
        return None
    model: Any = get_user_model()
    try:
        with transaction.atomic(using=model.objects.db):
            return model.objects.create(**{model.USERNAME_FIELD: f"{uuid4()}@example.com"})
    except Exception:  # noqa: BLE001 - code of the project runs here, and may need anything
        return None


def why_one_connection() -> str:
    """Return why no other thread or process can see the data of this test, and what to do. Empty if they can."""
    connection: Any = connections[current().DATABASES[0]]
    if connection.in_atomic_block:
        return "a TestCase has one connection. Use TransactionTestCase, or transactional_db in pytest."
    if connection.vendor == "sqlite" and connection.is_in_memory_db():
        return 'SQLite in memory has one connection. Use a file, by "TEST": {"NAME": "test.sqlite3"} in DATABASES.'
    return ""


def send_in_threads(send: Send, count: int) -> list[HttpResponse]:
    barrier = Barrier(count)

    def act() -> HttpResponse:
        try:
            barrier.wait()
            return send()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(count) as pool:
        futures = [pool.submit(Context().run, act) for _ in range(count)]  # A thread may inherit ours.
        return [future.result() for future in futures]


def send_in_workers(send: Send, count: int, armed: str) -> list[HttpResponse | None]:
    """Send a request in each of ``count`` processes. Return None for those that a failpoint has killed.

    The processes are forks of this one, so the settings, users and mocks of the test apply in them too.

    :param armed: the failpoints, as IDEMPOTENCY_FAILPOINTS has them.
    """
    _close_connections()
    barrier = get_context("fork").Barrier(count)

    def act() -> HttpResponse:
        failpoints.arm(armed)
        barrier.wait()
        response = send()
        return HttpResponse(response.content, status=response.status_code, headers=dict(response.headers))

    workers = [_fork(act) for _ in range(count)]
    return [_wait(process, reader) for process, reader in workers]


def _close_connections() -> None:
    """Let each process open its own connections: two that share one would read each other's results."""
    for connection in connections.all(initialized_only=True):
        connection.close()
        if hasattr(connection, "close_pool"):
            connection.close_pool()


def _fork(act: Callable[[], HttpResponse]) -> tuple[int, Connection]:
    """Run ``act`` in a new process. ``multiprocessing`` would refuse that in ``manage.py test --parallel``."""
    reader, writer = Pipe(duplex=False)
    with warnings.catch_warnings():
        # Python warns if there are other threads. What they have locked stays locked here, hence the alarm.
        warnings.simplefilter("ignore", DeprecationWarning)
        process = os.fork()
    if process:
        writer.close()
        return process, reader
    try:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(_WORKER_TIMEOUT)
        writer.send(act())
    except BaseException:  # noqa: BLE001 - this process has no caller
        traceback.print_exc()
    finally:
        # This fork is a copy of the test runner. A normal exit would run its clean-up, and drop the test database.
        os._exit(0)


def _wait(process: int, reader: Connection) -> HttpResponse | None:
    with reader:
        try:
            response: HttpResponse | None = reader.recv()
        except EOFError:
            response = None
    _, status = os.waitpid(process, 0)
    was_killed = os.WIFSIGNALED(status) and os.WTERMSIG(status) == signal.SIGKILL
    if response is None and not was_killed:
        raise RuntimeError(f"A worker ended without a response, with status {status}. Its output says why.")
    return response
