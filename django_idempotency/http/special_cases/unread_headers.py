"""Warn of a key in a header that the view does not read. Its client believes that a retry is safe."""

from __future__ import annotations

from django.http import HttpRequest

from ...conf import current
from ...keys import name_in_meta
from ...notices import log_once

# A fixed list, so that no text of a client reaches the log. X-Request-ID is missing on purpose: proxies set it anew for
# each attempt.
_SPELLINGS = (
    "Idempotency-Key",  # The setting HEADER may name another one.
    "X-Idempotency-Key",
    "IdempotencyKey",
    "Idempotence-Key",
    "X-Idempotence-Key",
    "Idempotent-Key",
    "X-Idempotent-Key",
    "Idempotency-Token",
    "X-Idempotency-Token",
)
_BY_NAME_IN_META = {name_in_meta(header): header for header in _SPELLINGS}


def warn_if_header_is_unread(endpoint: str, request: HttpRequest) -> None:
    """Call this only for a request without a key."""
    for name, header in _BY_NAME_IN_META.items():
        if request.META.get(name):
            log_once(
                "%s ignores the %s header that a client has sent, so each retry runs again. Import from_header from "
                "django_idempotency.keys, and read both headers in its policy: "
                "key=lambda request: from_header(%r)(request) or from_header(%r)(request)",
                endpoint,
                header,
                current().HEADER,
                header,
            )
            return
