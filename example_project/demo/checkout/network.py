"""What is between the page and the API, and goes wrong as the page asks: nothing of it is pretended."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from ..faultproxy import FaultProxy
from ..processor import Fault, Planned, ProcessorControl
from ..serving import SHORT_LEASE, ApiServer

_TROUBLE = re.compile(rb"^goes-wrong: *(\w+)", re.IGNORECASE | re.MULTILINE)


class Network(FaultProxy):
    """Carries requests to the API. The header ``Goes-Wrong`` names what becomes of one."""

    def __init__(self, api: ApiServer, processor: ProcessorControl) -> None:
        super().__init__(api.address)
        self._api, self._processor = api, processor
        self._spoilt: set[bytes] = set()

    def carry(self, request: bytes) -> bytes:
        found = _TROUBLE.search(request.partition(b"\r\n\r\n")[0])
        trouble = found[1] if found else b"nothing"
        if trouble != b"nothing":
            # A browser may send a request again by itself, if a connection that it had opened before is closed. People
            # shall see what their own second try does.
            if trouble == b"request" or request in self._spoilt:
                return b""
            self._spoilt.add(request)
        if trouble == b"worker":
            return self._kill_meanwhile(request)
        if trouble == b"bank":
            self._processor.plan(Fault.NO_ANSWER_AFTER_EFFECT)
        (answer,) = self._ask(request, copies=1)
        # A page that is left is gone before the answer comes, however fast we are.
        return b"" if trouble in (b"answer", b"reload", b"close") else answer

    def _kill_meanwhile(self, request: bytes) -> bytes:
        """Kill the API's workers when the processor has taken the money and nobody else knows of it."""
        self._processor.plan(Planned(Fault.SLOW_ANSWER))
        with ThreadPoolExecutor(1) as pool:
            answers = pool.submit(self._ask, request, copies=1)
            self._processor.until_held()
            for worker in self._api.workers():
                with suppress(ProcessLookupError):
                    os.kill(worker, signal.SIGKILL)
            self._processor.resume()
            return answers.result()[0]


@contextmanager
def checkout(
    processor: ProcessorControl, environment: Mapping[str, str] | None = None
) -> Iterator[tuple[Network, ApiServer]]:
    """Serve the page, and an API of its own.

    :param environment: as for :class:`ApiServer`.
    """
    ours = {"ROOT_URLCONF": "example_project.demo.checkout.urls", "IDEMPOTENCY_LEASE": str(SHORT_LEASE)}
    with ApiServer({**ours, **(environment or {})}) as api, Network(api, processor) as network:
        yield network, api
