"""Run an asynchronous view inside the synchronous code that claims and seals its key.

Claim, effect and seal share a transaction, so they need the same connection, and each thread has its own. Django runs
the synchronous code of a request, such as the queries of the view, in one thread. The claim and the seal run there too.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from contextvars import ContextVar, copy_context
from types import MethodType
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction, sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.http import HttpRequest
from django.http.response import HttpResponseBase

from ..conf import current
from ..core.policy import SAFE_METHODS, IdempotencyPolicy
from ..core.states import IdempotencyMode
from .layers import layers_of
from .requests import has_key

_of_thread: ContextVar[Sequence[BaseDatabaseWrapper]] = ContextVar("connections_of_thread", default=())
"""The connections of the thread that waits for the view."""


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

    async def run(of_thread: Sequence[BaseDatabaseWrapper], /, *args: Any, **kwargs: Any) -> HttpResponseBase:
        watch = _watch_event_loop(of_thread)
        try:
            return await view(*args, **kwargs)
        finally:
            watch.close()  # Not by "with", which a frozen exception cannot pass.

    def wait(*args: Any, **kwargs: Any) -> HttpResponseBase:
        # Without this variable, Django itself refuses queries in the event loop.
        of_thread = connections.all() if os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE") else []
        # Anew each time: before asgiref 3.12, it keeps the event loop of another request, which ends under WSGI.
        return async_to_sync(run)(of_thread, *args, **kwargs)

    return wait


def _watch_event_loop(of_thread: Sequence[BaseDatabaseWrapper]) -> ExitStack:
    """Refuse the queries of this request on the connections of the event loop, which other requests may share."""
    watch = ExitStack()
    watch.callback(_of_thread.reset, _of_thread.set(of_thread))
    for connection in of_thread:
        watch.enter_context(connections[connection.alias].execute_wrapper(_refuse_beside_transaction))
    return watch


def _refuse_beside_transaction(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
    """:raises SynchronousOnlyOperation: each retry would commit the query again, or it would wait for the view."""
    if any(each.in_atomic_block and each.alias == context["connection"].alias for each in _of_thread.get()):
        raise SynchronousOnlyOperation(
            "This query would run outside the transaction of the idempotent view, because the event loop has its own "
            "connection. DJANGO_ALLOW_ASYNC_UNSAFE does not change that. Await the query, or use sync_to_async()."
        )
    return execute(sql, params, many, context)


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
