"""Let the renderer of a view render the result of its operation, which is recorded as plain JSON.

This happens when the result is sent, so that it does not matter who has finished the operation.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from typing import Any

from django.http import HttpResponse

from ..conf import current
from ..notices import log_once

logger = logging.getLogger("django_idempotency")

Render = Callable[[Any, int], HttpResponse]
"""Returns the response that the view would make of this data and this status."""


def render_result(sealed: HttpResponse, render: Render | None, endpoint: str) -> HttpResponse:
    """Return the response to send for the result of an operation."""
    if render is None or not current().RENDER_OPERATIONS or not sealed.content:
        return sealed
    try:
        rendered = render(json.loads(sealed.content), sealed.status_code)
    except Exception:  # The operation has taken effect, and its client must hear that.
        logger.exception("The result of %s could not be rendered, and is sent as it was recorded.", endpoint)
        return sealed
    sealed.content = rendered.content
    sealed["Content-Type"] = rendered["Content-Type"]
    return sealed


def warn_if_not_rendered(sealed: HttpResponse, render: Render | None, endpoint: str) -> None:
    if render is None or current().RENDER_OPERATIONS is not None or not sealed.content:
        return
    recorded = json.loads(sealed.content)
    try:
        # On a copy, which the renderer may change.
        rendered = json.loads(render(json.loads(sealed.content), sealed.status_code).content)
    except Exception:  # noqa: BLE001 - It renders no JSON, or needs what only a serializer returns.
        return
    if rendered == recorded:
        return
    added = sorted(set(rendered) - set(recorded)) if isinstance(rendered, dict) and isinstance(recorded, dict) else []
    log_once(
        "%s sends the result of its operation as it was recorded, and its renderer would change it. Set "
        "IDEMPOTENCY['RENDER_OPERATIONS'] to True to apply the renderer, or to False to keep this form.",
        endpoint,
        example=f"The renderer would send the field {added[0]!r}." if added else "",
    )
