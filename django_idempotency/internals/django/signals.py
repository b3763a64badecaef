"""A signal calls its receivers in the order of their connection, which depends on INSTALLED_APPS."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


def connect_first(signal: Any, receiver: Callable[..., Any]) -> None:
    """Connect a receiver in front of all others. Call this while Django starts, before any thread sends the signal."""
    signal.disconnect(receiver)
    signal.connect(receiver)
    signal.receivers.insert(0, signal.receivers.pop())
