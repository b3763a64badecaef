"""Pass a queue's calls under a claim to the outbox: those that send a message, and those that wait for a result.

Each library is patched once the project imports it. That import can take longer than the one of this whole package.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial, wraps
from inspect import getattr_static
from types import ModuleType
from typing import Any

from ..internals.imports import call_when_imported
from .claim import find_current_claim
from .hooks import QUEUES, load_hook

_METHODS = (
    # The module, its method, and the function of outbox/queues/ that is called with that method and its arguments.
    ("celery.app.base", "Celery.send_task", "celery_deferred.send_task"),
    ("celery_singleton.singleton", "Singleton.apply_async", "celery_deferred.apply_with_lock"),
    ("celery_once.tasks", "QueueOnce.apply_async", "celery_deferred.apply_with_lock"),
)


@cache
def watch_queues() -> None:
    for module, method, replacement in _METHODS:
        call_when_imported(module, partial(_patch, method, f"{QUEUES}.{replacement}"))


def _patch(method: str, replacement: str, module: ModuleType) -> None:
    class_name, name = method.split(".")
    cls = getattr(module, class_name)
    original: Callable[..., Any] = getattr(cls, name)

    @wraps(original)
    def call(*args: Any, **kwargs: Any) -> Any:
        if find_current_claim() is None:
            return original(*args, **kwargs)
        return load_hook(replacement)(original, *args, **kwargs)

    setattr(cls, name, staticmethod(call) if isinstance(getattr_static(cls, name), staticmethod) else call)
