"""Pass each call of Celery's ``send_task()`` under a claim to the outbox. Every way to start a task ends there."""

from __future__ import annotations

from functools import cache, wraps
from types import ModuleType
from typing import Any

from ..internals.imports import call_when_imported
from .claim import find_current_claim
from .hooks import SEND_OR_HOLD, load_hook


@cache
def watch_celery() -> None:
    """Leave the import of Celery to the project. It takes longer than the one of this whole package."""
    call_when_imported("celery.app.base", _wrap_send_task)


def _wrap_send_task(module: ModuleType) -> None:
    send_task = module.Celery.send_task

    @wraps(send_task)
    def send_or_hold(app: Any, name: str, *args: Any, **options: Any) -> Any:
        if find_current_claim() is None:
            return send_task(app, name, *args, **options)
        return load_hook(SEND_OR_HOLD)(send_task, app, name, args, options)

    module.Celery.send_task = send_or_hold
