"""Whether a project's tests are running, the transaction around each, and the requests of their clients."""

import sys
from collections.abc import Iterator
from copy import deepcopy
from io import IOBase
from typing import Any

from django.db import connections, transaction

from ...core.contexts import contextmanager
from .db import find_blocks


def within_test_environment() -> bool:
    """Return whether ``setup_test_environment()`` ran. ``mail.outbox`` is no proof: the locmem backend sets it too."""
    utilities = sys.modules.get("django.test.utils")
    return utilities is not None and hasattr(utilities._TestState, "saved_data")


def atomic_of_test_case(alias: str) -> transaction.Atomic:
    """Return a block marked like a ``TestCase``'s, in which durable blocks and the calls of operations are allowed."""
    block: Any = transaction.atomic(using=alias)
    block._from_testcase = True
    return block  # type: ignore[no-any-return]


def find_blocks_of_test() -> list[Any]:
    """Return the test's own open ``atomic()`` blocks. Call this before a request, when no view has opened any."""
    return [block for connection in connections.all(initialized_only=True) for block in find_blocks(connection)]


@contextmanager
def as_blocks_of_test_case(blocks: list[Any]) -> Iterator[None]:
    """Let a protected view run inside these blocks, as it does inside those of a ``TestCase``."""
    for block in blocks:
        block._from_testcase = True
    try:
        yield
    finally:
        for block in blocks:
            block._from_testcase = False


def find_capturing_connections() -> list[Any]:
    """Return the connections whose queries are being captured, as inside ``assertNumQueries``."""
    return [connection for connection in connections.all(initialized_only=True) if connection.force_debug_cursor]


@contextmanager
def without_capturing(capturing: list[Any]) -> Iterator[None]:
    for connection in capturing:
        connection.force_debug_cursor = False
    try:
        yield
    finally:
        for connection in capturing:
            connection.force_debug_cursor = True


def copy_request(request: dict[str, Any]) -> dict[str, Any]:
    """Copy the arguments of a test client's ``request()``. Sending uses up the body, and adds to the headers."""
    bodies = [name for name, value in request.items() if isinstance(value, IOBase) and name != "wsgi.errors"]
    return request | {name: deepcopy(request[name]) for name in ("headers", "wsgi.input", *bodies) if name in request}
