"""Where a claim continues in a feature. Only a request or a record that needs the feature imports it."""

from __future__ import annotations

from functools import cache
from typing import Any

from django.utils.module_loading import import_string

PHASED_CLAIM = "django_idempotency.operations.claim.PhasedClaim"

UNPACK_BY_OPERATION = "django_idempotency.operations.packing.unpack_by_operation"

QUEUES = "django_idempotency.outbox.queues"

ROUTED_ENDPOINTS = "django_idempotency.urls.discovery.protections.list_routed_endpoints"


@cache
def load_hook(path: str) -> Any:
    return import_string(path)
