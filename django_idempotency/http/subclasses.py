"""Rebuild the result of ``as_view()`` from a protected subclass, keeping its arguments and attributes.

A *tracer* is the wrapper that a monitoring tool such as Sentry or Datadog puts around a view, to record a *span*.
"""

from __future__ import annotations

from abc import ABCMeta
from collections.abc import Collection, Iterator
from functools import update_wrapper
from typing import Any, Generic

from django.db.transaction import non_atomic_requests
from django.views.decorators.csrf import csrf_exempt

from ..internals.python import defining_module
from ..internals.tracers import is_tracer, strip_tracers, trace_like

_ONLY_MARKING = (csrf_exempt.__module__, non_atomic_requests.__module__)
"""Their decorators only set an attribute. ``@atomic`` is not mistaken for one: its wrapper is in ``contextlib``."""


def build_subclass(cls: type, *mixins: type, **attributes: Any) -> type[Any]:
    """Return a subclass under the name of ``cls``, which is part of each key."""
    # The middleware of django-keycloak-auth knows a function by its qualified name, and lets everybody in otherwise.
    names = {"__module__": cls.__module__, "__qualname__": cls.__qualname__, "__doc__": cls.__doc__}
    return type(cls.__name__, (*mixins, cls), names | attributes)


def find_argument_taker(cls: type, framework: Collection[type]) -> str | None:
    """Describe a hook of ``cls``, such as a custom ``as_view()``, that may have consumed arguments, or return None.

    A new view would silently lose these arguments, such as a required role.
    """
    own: set[str] = set()
    for base in cls.__mro__:
        if base not in (*framework, Generic):
            own.update(vars(base))
    for name in ("as_view", "__init_subclass__"):
        if name in own:
            return f"an {name}()"
    return None if type(cls) in (type, ABCMeta) else "a metaclass"


def is_decorated(view: Any, cls: type) -> bool:
    """Return ``True`` if a new view of ``cls`` would lack a decorator of ``view``, such as ``login_required``."""
    return _identify_layers(view) != _identify_layers(_repeat_as_view(view, cls))


def rebuild_view(view: Any, cls: type, subclass: type) -> Any:
    """Return a view of ``subclass`` with the arguments, attributes and spans of ``view``, which is one of ``cls``."""
    undecorated = _repeat_as_view(view, cls)
    rebuilt = _repeat_as_view(view, subclass)
    # The result gets all attributes of the old view, such as csrf_exempt, except those that the subclass changes.
    changed = {name: value for name, value in vars(rebuilt).items() if value is not vars(undecorated).get(name)}
    update_wrapper(_find_function(rebuilt), view)
    vars(rebuilt).update(changed)
    for tracer in reversed(_find_added_tracers(view, undecorated)):
        rebuilt = trace_like(tracer, rebuilt)
    return rebuilt


def _find_function(view: Any) -> Any:
    """Return the function beneath all tracers and proxies, which is usually ``view`` itself.

    Only it may get the unprotected view as ``__wrapped__``: a function never calls that attribute, but a proxy does.
    """
    function = strip_tracers(view)
    while _is_proxy(function):
        function = strip_tracers(function.__wrapped__)
    return function


def _is_proxy(layer: Any) -> bool:
    """A proxy, such as one of wrapt, passes for an instance of the class of what it wraps."""
    return type(layer) is not layer.__class__


def _find_added_tracers(view: Any, undecorated: Any) -> list[Any]:
    """Return the tracers around ``view``, outermost first, without those that each call of ``as_view()`` adds."""
    tracers = _find_tracers(view)
    added = len(tracers) - len(_find_tracers(undecorated))
    return tracers[:added]


def _find_tracers(view: Any) -> list[Any]:
    # The __wrapped__ of a viewset leads on to its dispatch(), whose tracers a subclass inherits.
    layers = [each for each in _unwrap_stepwise(view) if hasattr(each, "view_class") or hasattr(each, "cls")]
    return list(filter(is_tracer, layers))


def _unwrap_stepwise(view: Any) -> Iterator[Any]:
    while view is not None:
        yield view
        view = getattr(view, "__wrapped__", None)


def _repeat_as_view(view: Any, cls: Any) -> Any:
    if hasattr(view, "view_initkwargs"):
        return cls.as_view(**view.view_initkwargs)
    return cls.as_view(view.actions, **view.initkwargs)


def _identify_layers(view: Any) -> list[Any]:
    """Return the type and the module of each layer. They are equal for views with the same decorators.

    Their code need not be, because Datadog rewrites that of a view in use.
    """
    found = []
    for layer in _unwrap_stepwise(view):
        # rebuild_view() keeps the spans of tracers, and the attributes of the view.
        if is_tracer(layer) or defining_module(layer) in _ONLY_MARKING:
            continue
        found.append((type(layer), defining_module(layer)))
    return found
