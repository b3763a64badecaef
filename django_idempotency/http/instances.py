"""Protect the result of ``as_view()`` as it is: the project's own function makes an instance of its own class.

The wrapper around that function begins a *visit*. The class gets a ``__new__`` that hands each instance to the visit,
which puts a guard in front of its ``dispatch``. No other hook sees every instance: viewsets skip ``setup``, a project's
``__init__`` may skip ``super()``, and ``method_decorator`` keeps the ``dispatch`` that it has found. Outside a visit,
the class behaves as before.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextvars import ContextVar
from functools import partial, wraps
from types import CoroutineType, FunctionType
from typing import Any, NamedTuple
from weakref import WeakSet

from asgiref.sync import iscoroutinefunction
from django.core.exceptions import ImproperlyConfigured
from django.db.transaction import non_atomic_requests
from django.http import HttpRequest
from django.views import View

from ..conf import current
from ..core.policy import SAFE_METHODS, IdempotencyPolicy
from ..internals.django.decorators import view_inside
from ..internals.python import defining_module, is_defined_in
from ..internals.tracers import is_tracer
from .layers import layers_of, own_attribute, reachable_from
from .requests import has_key
from .validation import class_of

_FRAMEWORKS = ("django.views.generic.base", "rest_framework.viewsets")
"""Their ``as_view()`` makes the function that makes the instance."""


class InstanceGuard(NamedTuple):
    """How the instances of ``cls`` are protected.

    :param dispatch: is called in place of ``dispatch``, with the instance, the policy, and the arguments.
    :param handlers: those of a Django view that ``dispatch`` replaces on the instance, until the visit ends.
    """

    cls: Any
    policy: IdempotencyPolicy | None
    dispatch: Callable[..., Any]
    handlers: Collection[str] = ()


class GuardedHandler(partial[Any]):
    # Calls a guard with an HTTP method and its handler, and has the handler's attributes, which permissions may read.
    __doc__ = property(lambda self: self.args[1].__doc__)

    # functools.wraps would copy the attributes for each request, which takes several times as long.
    def __getattr__(self, name: str) -> Any:
        return getattr(self.args[1], name)


def guard_of(view: Any) -> InstanceGuard | None:
    """Return what ``guard_instances`` has applied to this view. Decorators above it copy the attribute."""
    guard: InstanceGuard | None = own_attribute(view, "idempotency_guard")
    return guard


def is_decorated(view: Any, cls: type) -> bool:
    """Return whether an unknown decorator is around the function that ``as_view()`` has made.

    It would run again for each retry, with any effect of its own, and may move the view to another thread.
    """
    as_views = [vars(base)["as_view"] for base in cls.__mro__ if "as_view" in vars(base)]
    sources = [layer for each in as_views for layer in layers_of(getattr(each, "__func__", each))]
    while not (type(view) is FunctionType and (defining_module(view) in _FRAMEWORKS or is_defined_in(view, sources))):
        if not _is_known(view):
            return True
        view = view.__wrapped__
    return False


def _is_known(layer: Any) -> bool:
    if is_tracer(layer) or view_inside(layer) or defining_module(layer) == non_atomic_requests.__module__:
        return True
    # A monitoring tool may patch Django's own as_view(), and so put its wrapper around every view.
    around_all = [(type(each), defining_module(each)) for each in layers_of(View.as_view())]
    return hasattr(layer, "__wrapped__") and (type(layer), defining_module(layer)) in around_all


def guard_instances(view: Any, guard: InstanceGuard) -> Any:
    """Return a view that calls ``view``, and guards the instance that it makes.

    :raises TypeError: it may make an instance of another class, which would run unprotected.
    """
    if any(class_of(each) not in (None, guard.cls) for each in reachable_from(view)):
        raise TypeError("Its as_view() may choose among several views.")
    _watch_instances(guard.cls)

    # Only a dispatch() or a setup() of the project could lead a safe request to one of the handlers of a Django view.
    is_usual = guard.handlers and (guard.cls.dispatch, guard.cls.setup) == (View.dispatch, View.setup)
    unguarded = SAFE_METHODS if is_usual else ()

    def visit(request: HttpRequest, /, *args: Any, **kwargs: Any) -> Any:
        if request.method in unguarded:
            return view(request, *args, **kwargs)
        with _Visit(guard) as visit:
            response = view(request, *args, **kwargs)
        return response if visit.has_guarded else _require_no_success(request, response, guard)

    async def await_visit(request: HttpRequest, /, *args: Any, **kwargs: Any) -> Any:
        if request.method in unguarded:
            return await view(request, *args, **kwargs)
        with _Visit(guard) as visit:
            response = await view(request, *args, **kwargs)
        return response if visit.has_guarded else _require_no_success(request, response, guard)

    protected: Any = wraps(view)(await_visit if iscoroutinefunction(view) else visit)
    protected.idempotency_guard = guard
    return protected


def _require_no_success(request: HttpRequest, response: Any, guard: InstanceGuard) -> Any:
    """A decorator may refuse or redirect a request by itself. A success with a key needs the guard."""
    policy = guard.policy
    if policy is None or request.method not in current().find_honoured_methods(policy):
        return response
    if 200 <= getattr(response, "status_code", 0) < 300 and has_key(request, elsewhere=policy.key is not None):
        raise ImproperlyConfigured(
            f"The as_view() of {guard.cls.__name__} has answered without calling dispatch() of a new instance in its "
            "own thread, so nothing protects the request from a retry. Protect the class itself."
        )
    return response


class _Visit:
    """One call of a protected view. It guards one instance at a time, and so no view that this one calls."""

    has_guarded = False
    _is_dispatching = False

    def __init__(self, guard: InstanceGuard) -> None:
        self._guard = guard
        self._instances: list[Any] = []

    def __enter__(self) -> _Visit:  # noqa: PYI034 - Python 3.10 has no Self.
        self._token = _visit.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        _visit.reset(self._token)
        self._is_dispatching = True  # A task that the view has started keeps a copy of the context.
        while self._instances:  # These attributes refer to their instance, and would keep its request alive.
            attributes = vars(self._instances.pop())
            attributes.pop("dispatch", None)
            for name in self._guard.handlers:
                attributes.pop(name, None)

    def add(self, cls: type, view: Any) -> None:
        if cls is self._guard.cls and not self._is_dispatching:
            self._instances.append(view)
            vars(view)["dispatch"] = partial(self._dispatch, view)

    def _dispatch(self, view: Any, /, *args: Any, **kwargs: Any) -> Any:
        del view.dispatch
        if self._is_dispatching:
            return view.dispatch(*args, **kwargs)
        self.has_guarded = self._is_dispatching = True
        try:
            response = self._guard.dispatch(view, self._guard.policy, *args, **kwargs)
        finally:
            self._is_dispatching = False  # The project's as_view() may try again with another instance.
        return self._await(response) if type(response) is CoroutineType else response

    async def _await(self, response: Awaitable[Any]) -> Any:
        self._is_dispatching = True
        try:
            return await response
        finally:
            self._is_dispatching = False


_visit: ContextVar[_Visit | None] = ContextVar("django_idempotency_visit", default=None)

_watched: WeakSet[type] = WeakSet()


def _watch_instances(watched: Any) -> None:
    if watched in _watched:
        return
    _watched.add(watched)
    own = watched.__new__ if "__new__" in vars(watched) else None

    def new(cls: Any, /, *args: Any, **kwargs: Any) -> Any:
        make = own or super(watched, cls).__new__
        view = make(cls) if make is object.__new__ else make(cls, *args, **kwargs)
        if visit := _visit.get():
            visit.add(cls, view)
        return view

    type.__setattr__(watched, "__new__", staticmethod(new))  # A metaclass may forbid changes.
