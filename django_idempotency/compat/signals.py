"""The former names of outcomes."""

from __future__ import annotations

from ..core.request_outcomes import RequestOutcome
from .deprecation import warn


def former_outcomes() -> type[RequestOutcome]:
    warn("Counted", "RequestOutcome (SWEPT_NEEDS_REVIEW for SWEPT_LEFT, and endpoint for route in receivers)")
    # Not an enumeration of its own: Django compares senders by identity.
    RequestOutcome.SWEPT_LEFT = RequestOutcome.SWEPT_NEEDS_REVIEW  # type: ignore[attr-defined]
    return RequestOutcome
