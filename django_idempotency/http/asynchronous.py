"""Run an asynchronous view inside the synchronous code that claims and seals its key.

Claim, effect and seal share a transaction, so they need the same connection, and each thread has its own. Django runs
the synchronous code of a request, such as the queries of the view, in one thread. The claim and the seal run there too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from types import MethodType
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction, sync_to_async
from django.http import HttpRequest
from django.http.response import HttpResponseBase

from ..conf import current
from ..core.policy import SAFE_METHODS, IdempotencyPolicy
from ..core.states import IdempotencyMode
from .layers import layers_of
from .requests import has_key


def is_async(view: Any) -> bool:
    """Return ``True`` if ``view`` must be awaited, ``False`` otherwise."""
    if iscoroutinefunction(view):
        return True
    # The dispatch of an asynchronous class is an ordinary function that returns a coroutine.
    methods = (layer for layer in layers_of(view) if isinstance(layer, MethodType))
    return any(getattr(method.__self__, "view_is_async", False) for method in methods)


def needs_thread(request: HttpRequest, policy: IdempotencyPolicy) -> bool:
    """Return ``False`` if the view will run without a claim, ``True`` otherwise.

    It is simply awaited then, so that it ends if its client hangs up, and its tasks can outlive it.
    """
    if request.method in SAFE_METHODS:
        return False
    resolved = current().resolve(policy)
    return (request.method or "").upper() in resolved.methods and (
        has_key(request, elsewhere=resolved.key is not None)
        or (resolved.required and not current().OBSERVE_ONLY)
        or resolved.mode is IdempotencyMode.PHASED
    )


def to_sync(view: Callable[..., Awaitable[HttpResponseBase]]) -> Callable[..., HttpResponseBase]:
    """Return a function that runs ``view`` in the event loop, while its thread waits for the queries of the view."""

    async def run(*args: Any, **kwargs: Any) -> HttpResponseBase:
        return await view(*args, **kwargs)

    def wait(*args: Any, **kwargs: Any) -> HttpResponseBase:
        # Anew each time: before asgiref 3.12, it keeps the event loop of another request, which ends under WSGI.
        return async_to_sync(run)(*args, **kwargs)

    return wait


def to_async(view: Callable[..., HttpResponseBase]) -> Callable[..., Awaitable[HttpResponseBase]]:
    """Return a view that runs ``view`` in the thread of its request, and always to its end.

    If a client hangs up, Django cancels the request. That must not end the view halfway, nor the thread that it needs.
    """
    in_thread = sync_to_async(view)

    async def to_the_end(*args: Any, **kwargs: Any) -> HttpResponseBase:
        context = copy_context()  # Reports of errors would show the values of a dict, such as an API key.

        async def run() -> HttpResponseBase:
            nonlocal context
            try:
                return await in_thread(*args, **kwargs)
            finally:
                context = copy_context()

        task = asyncio.ensure_future(run())
        cancelled = None
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as error:
                cancelled = error
        # The task had its own context. A middleware or an error page may read what the view set, such as the language.
        for variable in context:
            variable.set(context[variable])
        # An error of the view comes before the cancellation, so that Django logs it.
        response = task.result()
        if cancelled is not None:
            raise cancelled
        return response

    return to_the_end
