"""Start a thread of the package."""

from collections.abc import Callable
from contextvars import Context
from threading import Thread


def start_thread(name: str, target: Callable[[], object]) -> Thread:
    """Start a daemon with an empty context.

    Free-threaded Python would give it a copy of ours. It would then act under the key, and for the tenant, of the
    request that happened to start it, and keep that request in memory.

    :raises RuntimeError: the process has too many threads, or is about to end.
    """
    thread = Thread(target=target, name=f"idempotency-{name}", daemon=True, context=Context())
    thread.start()
    return thread
