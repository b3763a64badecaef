"""The sender of a request: what may choose its tenant, apart from its content.

It is part of the fingerprint, and not of the scope. So a retry whose sender differs gets 422, and never runs again.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import lru_cache
from itertools import combinations
from typing import TypeAlias

PARTS = HOST, TENANT, TENANT_HEADERS, CREDENTIAL = "host", "tenant", "tenant_headers", "credential"

Sender: TypeAlias = tuple[tuple[str, str], ...]
"""The name and the value of each part that is compared, in the order of ``PARTS``."""


def add_sender(digest: bytes, sender: Sender) -> bytes:
    """Return what is keyed for a stored fingerprint. It is part of the stored format."""
    return digest + _write(sender)


@lru_cache
def _write(sender: Sender) -> bytes:
    return json.dumps(sender).encode()


def list_selections(sender: Sender) -> Iterator[Sender]:
    """Yield what may have been recorded of the first attempt of this sender.

    FINGERPRINT_IGNORES may have had another value then. And that attempt may have created the tenant.
    """
    without_tenant = tuple((name, "" if name == TENANT else value) for name, value in sender)
    for variant in dict.fromkeys([sender, without_tenant]):
        for size in range(len(variant), -1, -1):
            yield from combinations(variant, size)
