"""Operations as format 1 called and declared them."""

from __future__ import annotations

from typing import Any

from ..claims.keyed_request import KeyedRequest
from ..conf import current
from ..core.arguments import as_compared
from ..core.deprecation import warn
from ..core.fingerprint import Content, JsonBody
from ..core.keys import check_key
from ..core.scope import build_scope, endpoint_name
from ..functions import run_under_key
from ..operations import Answer, Operation


def run_operation(operation: Operation, scope: str, key: str, parameters: dict[str, Any]) -> Answer:
    warn("Operation.run", "@once(key=..., tenant=...) from django_idempotency.functions")
    definition = operation.definition
    content = Content("RUN", scope, JsonBody(as_compared(parameters)))
    request = KeyedRequest(build_scope(scope, endpoint_name(definition.name, None, "RUN")), check_key(key), content)
    return run_under_key(request, current().resolve(definition.policy), lambda: operation(**parameters))
