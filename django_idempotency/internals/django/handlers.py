"""Call ``process_template_response`` of the project's middleware from inside a view, and keep Django from repeating it.

Only the handler knows the instances of the middleware, and nothing leads from a request to its handler. New instances
would lack what the real ones have noted about the request. A handler without such middleware stays as it is.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, wraps
from typing import Any

from asgiref.sync import SyncToAsync, iscoroutinefunction
from django.core.handlers.base import BaseHandler
from django.http import HttpRequest

_HOOKS = "_idempotency_template_hooks"
_SKIPS = "_idempotency_skips_template_hooks"


def template_hooks_of(request: HttpRequest) -> Sequence[Any]:
    """Return each ``process_template_response``, in the order in which Django calls them. Some may be asynchronous."""
    return getattr(request, _HOOKS, tuple)()


def skip_template_hooks(response: object, *, skip: bool = True) -> None:
    setattr(response, _SKIPS, skip)


def skips_template_hooks(response: object) -> bool:
    return getattr(response, _SKIPS, False)


@cache  # Django calls ready() again when a test changes INSTALLED_APPS.
def watch_handlers() -> None:
    """Prepare each handler that loads its middleware from now on."""
    load = BaseHandler.load_middleware

    @wraps(load)
    def load_middleware(handler: Any, *args: Any, **kwargs: Any) -> None:
        load(handler, *args, **kwargs)
        if handler._template_response_middleware:
            _share_hooks(handler)

    BaseHandler.load_middleware = load_middleware  # type: ignore[method-assign,assignment]


def _share_hooks(handler: Any) -> None:
    adapted = handler._template_response_middleware
    hooks = [hook.func if isinstance(hook, SyncToAsync) else hook for hook in adapted]

    def process_view(request: HttpRequest, *_: Any) -> None:
        setattr(request, _HOOKS, lambda: hooks)  # In a function, so that a deep copy of the request leaves them alone.

    async def process_view_async(request: HttpRequest, *_: Any) -> None:
        process_view(request)

    handler._view_middleware.insert(0, process_view_async if iscoroutinefunction(adapted[0]) else process_view)
    handler._template_response_middleware = [_make_skippable(hook) for hook in adapted]


def _make_skippable(hook: Any) -> Callable[..., Any]:
    def call(request: HttpRequest, response: object) -> Any:
        return response if skips_template_hooks(response) else hook(request, response)

    async def call_async(request: HttpRequest, response: object) -> Any:
        return response if skips_template_hooks(response) else await hook(request, response)

    skippable: Any = call_async if iscoroutinefunction(hook) else call
    skippable.__self__ = getattr(hook, "__self__", None)  # Django names the middleware by this in its errors.
    return skippable  # type: ignore[no-any-return]
