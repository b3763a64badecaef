"""Where a claim continues in ``operations``. Only a request or a record that has an operation imports that folder."""

from __future__ import annotations

from functools import cache
from typing import Any

from django.utils.module_loading import import_string

PHASED_CLAIM = "django_idempotency.operations.claim.PhasedClaim"

UNPACK_BY_OPERATION = "django_idempotency.operations.packing.unpack_by_operation"


@cache
def load_hook(path: str) -> Any:
    return import_string(path)
