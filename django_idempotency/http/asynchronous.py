"""Run an asynchronous view inside the synchronous code that claims and seals its key.

Claim, effect and seal share a transaction, so they need the same connection, and each thread has its own. Django runs
the synchronous code of a request, such as the queries of the view, in one thread. The claim and the seal run there too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context, copy_context
from types import MethodType
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction, sync_to_async
from django.http.response import HttpResponseBase

from .layers import layers_of


def is_async(view: Any) -> bool:
    """Return ``True`` if ``view`` must be awaited, ``False`` otherwise."""
    if iscoroutinefunction(view):
        return True
    # The dispatch of an asynchronous class is an ordinary function that returns a coroutine.
    methods = (layer for layer in layers_of(view) if isinstance(layer, MethodType))
    return any(getattr(method.__self__, "view_is_async", False) for method in methods)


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

    async def run(*args: Any, **kwargs: Any) -> tuple[HttpResponseBase, Context]:
        return await in_thread(*args, **kwargs), copy_context()

    async def to_the_end(*args: Any, **kwargs: Any) -> HttpResponseBase:
        task = asyncio.ensure_future(run(*args, **kwargs))
        cancelled = None
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as error:
                cancelled = error
        # An error of the view comes before the cancellation, so that Django logs it.
        response, context = task.result()
        if cancelled is not None:
            raise cancelled
        # The task had its own context. Code further out may read what the view set there, such as the language.
        for variable, value in context.items():
            variable.set(value)
        return response

    return to_the_end
