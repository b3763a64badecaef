"""Rebuild the result of ``as_view()`` from a protected subclass, keeping its arguments and attributes."""

from __future__ import annotations

from abc import ABCMeta
from collections.abc import Collection
from functools import update_wrapper
from typing import Any, Generic

from django.views.decorators.csrf import csrf_exempt

from ..internals.python import defining_module


def build_subclass(cls: type, *mixins: type, **attributes: Any) -> type[Any]:
    """Return a subclass under the name of ``cls``, which is part of each key."""
    # The middleware of django-keycloak-auth knows a function by its qualified name, and lets everybody in otherwise.
    names = {"__module__": cls.__module__, "__qualname__": cls.__qualname__, "__doc__": cls.__doc__}
    return type(cls.__name__, (*mixins, cls), names | attributes)


def find_argument_taker(cls: type, framework: Collection[type]) -> str | None:
    """Describe a hook of ``cls``, such as a custom ``as_view()``, that may have consumed arguments, or return None.

    A new view would silently lose these arguments, such as a required role.
    """
    own = {name for base in cls.__mro__ if base not in (*framework, Generic) for name in vars(base)}
    for name in ("as_view", "__init_subclass__"):
        if name in own:
            return f"an {name}()"
    return None if type(cls) in (type, ABCMeta) else "a metaclass"


def is_decorated(view: Any, cls: type) -> bool:
    """Return ``True`` if a new view of ``cls`` would lack a decorator of ``view``, such as ``login_required``."""
    return _find_code(view) != _find_code(_repeat_as_view(view, cls))


def rebuild_view(view: Any, cls: type, subclass: type) -> Any:
    """Return a view of ``subclass`` with the arguments and attributes of ``view``, which is one of ``cls``."""
    plain, rebuilt = _repeat_as_view(view, cls), _repeat_as_view(view, subclass)
    # Only what the subclass changes. A decorator may have changed other attributes, such as login_required.
    own = {name: value for name, value in vars(rebuilt).items() if value is not vars(plain).get(name)}
    update_wrapper(rebuilt, view)
    vars(rebuilt).update(own)
    return rebuilt


def _repeat_as_view(view: Any, cls: Any) -> Any:
    if hasattr(view, "view_initkwargs"):
        return cls.as_view(**view.view_initkwargs)
    return cls.as_view(view.actions, **view.initkwargs)


def _find_code(view: Any) -> list[Any]:
    """Return the code of a view and of all functions that it wraps. It is equal for views with the same decorators."""
    found = []
    while view is not None:
        if defining_module(view) != csrf_exempt.__module__:  # It only sets an attribute, which is copied.
            # The type too: a decorator class may pass on the attributes of its view.
            found.append((type(view), getattr(view, "__code__", None)))
        view = getattr(view, "__wrapped__", None)
    return found
