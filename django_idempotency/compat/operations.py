"""Operations as format 1 called and declared them."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

from ..claims.claiming import KeyedRequest
from ..conf import current
from ..core.documents import as_document
from ..core.fingerprint import Content, JsonBody
from ..core.keys import check_key
from ..core.policy import IdempotencyPolicy, ResolvedPolicy
from ..core.scope import build_scope, endpoint_name
from ..functions import run_under_key
from ..operations import Answer, Operation
from .deprecation import warn


def run_operation(operation: Operation, scope: str, key: str, parameters: dict[str, Any]) -> Answer:
    warn("Operation.run", "@once(key=..., tenant=...) from django_idempotency.functions")
    definition, document = operation.definition, as_document(parameters, "parameters")
    content = Content("RUN", scope, JsonBody(json.dumps(document).encode()))
    request = KeyedRequest(build_scope(scope, endpoint_name(definition.name, None, "RUN")), check_key(key), content)
    return run_under_key(request, current().resolve(definition.policy), lambda: operation(**document))


def adopt_terms(view: ResolvedPolicy, operation: ResolvedPolicy) -> ResolvedPolicy:
    """Return the policy of the view, with the terms that only its operation sets."""
    if view.refuse_late and operation.retention < view.retention:
        return view  # It would take a retry for timely whose record is gone, and run it again.
    usual = current().resolve(IdempotencyPolicy())
    for name in ("retention", "max_response_bytes"):
        if getattr(usual, name) == getattr(view, name) != getattr(operation, name):
            warn(f"Setting {name} on an operation alone", "the same value on its view too")
            view = replace(view, **{name: getattr(operation, name)})
    return view
