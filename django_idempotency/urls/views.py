"""Apply the mixin or the decorator to a finished view, if that loses nothing and a replay skips no access check."""

from __future__ import annotations

from functools import wraps
from types import FunctionType, MethodType
from typing import Any

from asgiref.sync import iscoroutinefunction, markcoroutinefunction
from django.db import connections
from django.utils.decorators import method_decorator
from django.views import View
from rest_framework.views import APIView
from rest_framework.viewsets import ViewSetMixin

from ..conf import current
from ..core.policy import UNSAFE_METHODS, IdempotencyPolicy
from ..drf import IdempotencyMixin
from ..drf.schema import inherit_extension
from ..http import idempotent_view
from ..http.layers import layers_of
from ..http.subclasses import build_subclass, find_argument_taker, is_decorated, rebuild_view
from ..http.validation import find_inherited, is_ninja_operation, mentions, validate_view
from ..internals.django.db_requests import has_opted_out
from ..internals.django.decorators import view_inside, with_view_inside
from ..internals.tracers import is_tracer, strip_tracers, trace_like
from .discovery.decorators import has_unknown_decorator
from .discovery.endpoints import READ_ONLY
from .discovery.protections import protections_of
from .discovery.views import (
    ViewInUse,
    find_handlers,
    find_unsafe_methods,
    inspect_view,
    reached_classes,
)

_SKIPS_DECORATOR = "A replay would skip one of its decorators, which may check access."


class ViewProtector:
    """Protects views by one policy. A class gets one subclass, however many URLs it has."""

    def __init__(self, policy: IdempotencyPolicy) -> None:
        self.methods = current().find_honoured_methods(policy)
        self._policy = policy
        self._subclasses: dict[type, type] = {}
        self._views: dict[int, Any] = {}

    def protect(self, callback: Any) -> Any:
        """Return the protected view, or ``callback`` if it needs nothing.

        :raises TypeError: it cannot be protected. The message is the reason, as with the mixin and the decorator.
        """
        if id(callback) not in self._views:
            self._views[id(callback)] = self._protect(inspect_view(callback))
        return self._views[id(callback)]

    def _protect(self, view: ViewInUse) -> Any:
        if any(map(is_ninja_operation, layers_of(view.callback))):
            raise TypeError("It is an operation of Django Ninja, which needs idempotent from django_idempotency.ninja.")
        if self._is_read_only(view) or _has_own_protection(view):
            return view.callback
        if any(has_opted_out(view.callback, alias) for alias in connections):
            raise TypeError("It is under non_atomic_requests, so it needs a mode that is chosen for it.")
        # Take off the wrapper of a monitoring tool (a tracer) or one of Django's own decorators, protect the view
        # inside, and put the wrapper back. view_inside() finds nothing beneath any other decorator.
        is_result_of_as_view = view.cls and not view_inside(strip_tracers(view.callback))
        if is_tracer(view.callback) and not is_result_of_as_view:  # rebuild_view() keeps the tracers of that one.
            return trace_like(view.callback, self.protect(view.callback.__wrapped__))
        if view.cls or has_unknown_decorator(view.callback):
            inner = view_inside(view.callback)
            if inner:
                # Decorators such as login_required stay outside, so that they also run for a replay.
                return with_view_inside(view.callback, self.protect(inner))
        if view.cls:
            return self._protect_class(view)
        return self._protect_function(view)

    def _is_read_only(self, view: ViewInUse) -> bool:
        return self.methods.isdisjoint(find_unsafe_methods(view)) or view.name.startswith(READ_ONLY)

    def _protect_function(self, view: ViewInUse) -> Any:
        if isinstance(view.callback, FunctionType) and has_unknown_decorator(view.callback):
            raise TypeError(_SKIPS_DECORATOR)
        if not isinstance(view.callback, FunctionType) or "<" in view.name:  # <lambda> or <locals>
            raise TypeError("It has no name of its own for its keys, so it needs a policy with an endpoint.")
        if mentions(view.callback, "as_view"):
            raise TypeError("It calls another view, whose access checks a replay would skip.")
        return idempotent_view(self._policy)(view.callback)

    def _protect_class(self, view: ViewInUse) -> Any:
        cls = view.cls
        custom_hook = find_argument_taker(cls, (*APIView.__mro__, ViewSetMixin))
        if custom_hook:
            raise TypeError(f"It has {custom_hook} of its own, whose arguments would be lost.")
        if not _reaches_usual_dispatch(cls) or not any(find_handlers(view)):
            raise TypeError("Its dispatch() may answer without calling a handler such as post().")
        if view.view is not view.callback or is_decorated(view.callback, cls):
            raise TypeError("A decorator around as_view() or above @api_view would be lost.")
        if cls not in self._subclasses:
            self._subclasses[cls] = self._build_subclass(view)
        protected = inspect_view(rebuild_view(view.callback, cls, self._subclasses[cls]))
        if protected.outer_transactions:
            raise TypeError("atomic() is around its dispatch(), so the claim of a key could not commit.")
        if any(each.skips_decorator for each in protections_of([protected])):
            raise TypeError(_SKIPS_DECORATOR)
        return protected.callback

    def _build_subclass(self, view: ViewInUse) -> type:
        if issubclass(view.cls, APIView):
            subclass = self._add_mixin(view.cls)
            inherit_extension(subclass, view.callback, self._add_mixin)
            return subclass
        # The handlers are protected, so that the access checks in dispatch() also run for a replay.
        names = [name for method, name, _ in find_handlers(view) if method in self.methods]
        for name in names:
            if any(has_unknown_decorator(each) for each in _find_called(view.cls, name)):
                raise TypeError(_SKIPS_DECORATOR)
        handlers = {name: self._protect_handler(view.cls, name) for name in names}
        return _build_replacement(view.cls, **handlers)

    def _add_mixin(self, cls: type) -> type[APIView]:
        policy = getattr(cls, "idempotency_policy", self._policy)
        return _build_replacement(cls, IdempotencyMixin, idempotency_policy=policy)

    def _protect_handler(self, cls: type, name: str) -> Any:
        @wraps(getattr(cls, name))
        def handler(view: Any, /, *args: Any, **kwargs: Any) -> Any:
            return getattr(super(type(view), view), name)(*args, **kwargs)

        handler.__name__ = name  # After "put = post", the validation would look at the wrong handler.
        # method_decorator would raise this TypeError only at the first request.
        validate_view(MethodType(handler, object.__new__(cls)), self._policy.methods or UNSAFE_METHODS)
        is_async = iscoroutinefunction(getattr(cls, name))
        decorate = method_decorator(idempotent_view(self._policy))
        protected = decorate(markcoroutinefunction(handler) if is_async else handler)

        # Only for its own method, because one handler may call another, as put() of a FormView calls post().
        @wraps(protected)
        def protected_for_method(view: Any, /, request: Any, *args: Any, **kwargs: Any) -> Any:
            chosen = protected if request.method.lower() == name else handler
            return chosen(view, request, *args, **kwargs)

        return markcoroutinefunction(protected_for_method) if is_async else protected_for_method


def _has_own_protection(view: ViewInUse) -> bool:
    if protections_of([view]):
        return True
    # With the mixin, a view may also have turned its protection off, or decide for each request.
    return IdempotencyMixin in getattr(view.cls, "__mro__", ())


def _reaches_usual_dispatch(cls: type) -> bool:
    # method_decorator on a class calls the inherited method directly, and not by super().
    layers: list[Any] = []
    for base in reached_classes(cls):
        layers += layers_of(vars(base).get("dispatch"))
    return View.dispatch in layers or APIView.dispatch in layers


def _find_called(cls: type, name: str) -> list[Any]:
    """Return a handler of a Django view, those that it overrides, and the other handlers that they name."""
    own = list(find_inherited(cls.__mro__, name))
    called = list(own)
    for other in ("post", "put", "patch", "delete"):
        if any(mentions(handler, other) for handler in own):
            called += find_inherited(cls.__mro__, other)
    return called


def _build_replacement(cls: type, *mixins: type, **attributes: Any) -> type[Any]:
    # The view does not expect a subclass. Receivers of send(sender=self.__class__) would miss the signal, and
    # super(self.__class__, self) would never end.
    return build_subclass(cls, *mixins, __class__=property(lambda _: cls), idempotency_replaces=cls, **attributes)
