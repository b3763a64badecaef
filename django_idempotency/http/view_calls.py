"""Let a claim wait until Django's call of the view has ended, with all its decorators and base classes.

An exception of the handler may be caught outside the protection, as by a ``dispatch`` that turns ``Http404`` into JSON.
Only at the end of the call is it known what the client gets, and so what must be recorded with the handler's writes.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from functools import partial
from inspect import iscoroutinefunction
from threading import get_ident
from typing import Protocol

from django.http import HttpRequest, HttpResponseBase

from ..awaiting import to_async
from ..core.contexts import contextmanager
from ..core.policy import SAFE_METHODS
lazy from ..storage.tenants import in_schemas, read_schemas


class Waiting(Protocol):
    """A request whose handler has raised an exception, and whose record waits for the response."""

    def resume(self, outcome: HttpResponseBase | BaseException) -> HttpResponseBase:
        """End the claim by what has become of the exception. Return the response to send, or raise."""

    def give_up(self) -> None:
        """End the claim as after a crash."""


class ViewCall:
    """:param thread: the thread that will resume the claim. None stands for the one that serves an event loop."""

    waiting: Waiting | None = None

    replay: HttpResponseBase | None = None
    """A recorded response that has passed the code around the view before. It is sent instead of what that returns."""

    def __init__(self, request: HttpRequest, thread: int | None) -> None:
        self.request: HttpRequest | None = request
        self.thread = thread

    def keep(self, waiting: Waiting) -> None:
        self.waiting, self._schemas = waiting, read_schemas()

    def resume(self, outcome: HttpResponseBase | BaseException) -> HttpResponseBase:
        with self._take_waiting() as waiting:
            return waiting.resume(outcome)

    def give_up(self) -> None:
        with self._take_waiting() as waiting:
            waiting.give_up()

    @contextmanager
    def _take_waiting(self) -> Iterator[Waiting]:
        """The code around the view may have left the tenant's schema, which has the record."""
        assert self.waiting  # noqa: S101
        try:
            with in_schemas(self._schemas):
                yield self.waiting
        finally:
            self.waiting = None


_current: ContextVar[ViewCall | None] = ContextVar("django_idempotency_view_call", default=None)


def find_view_call(request: HttpRequest) -> ViewCall | None:
    """Return None for a request that a test or a batch has made. Its caller gets the exception, and not its client."""
    call = _current.get()
    return call if call is not None and call.request is request else None


def give_up_waiting(request: HttpRequest) -> None:
    """Call this before a protected view, because the code that has caught the exception may try again."""
    call = find_view_call(request)
    if call and call.waiting:
        call.give_up()


def watch_view(view: Callable[..., object]) -> Callable[..., object]:
    call: Callable[..., object] = _await if iscoroutinefunction(view) else _call
    return partial(call, view)


def _call(
    view: Callable[..., HttpResponseBase], request: HttpRequest, /, *args: object, **kwargs: object
) -> HttpResponseBase:
    if request.method in SAFE_METHODS:
        return view(request, *args, **kwargs)
    call = ViewCall(request, get_ident())
    token = _current.set(call)
    try:
        response = view(request, *args, **kwargs)
    except BaseException as error:
        if call.waiting is None:
            raise
        return call.resume(error)
    finally:
        call.request = None
        _current.reset(token)
    return call.resume(response) if call.waiting else call.replay or response


async def _await(
    view: Callable[..., Awaitable[HttpResponseBase]], request: HttpRequest, /, *args: object, **kwargs: object
) -> HttpResponseBase:
    if request.method in SAFE_METHODS:
        return await view(request, *args, **kwargs)
    call = ViewCall(request, None)
    token = _current.set(call)
    try:
        response = await view(request, *args, **kwargs)
    except BaseException as error:
        if call.waiting is None:
            raise
        return await to_async(call.resume)(error)
    finally:
        call.request = None  # A task that outlives the view has a copy of the context.
        _current.reset(token)
    return await to_async(call.resume)(response) if call.waiting else call.replay or response
