"""Fail if another package lacks a name that we rely on. To set or to look for a missing one would raise no error."""

import sys
from collections.abc import Callable
from functools import cache, wraps
from inspect import getattr_static, iscoroutinefunction, markcoroutinefunction
from typing import Any

from django.core.exceptions import ImproperlyConfigured


def require(package: str, subject: object, *names: str) -> None:
    """:raises ImproperlyConfigured: ``subject``, which ``package`` has made, lacks one of these attributes."""
    if missing := ", ".join(name for name in names if not hasattr(subject, name)):
        release = f"{package} {getattr(sys.modules[package], '__version__', '')}".strip()
        advice = f"Upgrade that. If you have its latest release, go back to the previous one of {package}."
        raise ImproperlyConfigured(f"{release} lacks {missing}, which django-idempotency needs. {advice}")


def install(owner: Any, name: str, value: object, *, instance: object = None) -> None:
    """Replace an attribute in the whole process, as README.md lists. Pass an ``instance`` if only those have it."""
    module: str = getattr(owner, "__module__", None) or owner.__name__
    require(module.partition(".")[0], instance or owner, name)
    setattr(owner, name, value)


@cache  # The same patch is installed once, although ready() can run twice.
def intercept(owner: object, name: str, replacement: Callable[..., object]) -> None:
    """Install a function or method that calls ``replacement`` with the original, and then with its own arguments."""
    declared: Any = getattr_static(owner, name, None)
    is_descriptor = isinstance(declared, staticmethod | classmethod)
    original: Any = declared.__func__ if is_descriptor else getattr(owner, name, None)

    @wraps(original)
    def call(*args: object, **kwargs: object) -> object:
        return replacement(original, *args, **kwargs)

    if iscoroutinefunction(original):
        markcoroutinefunction(call)
    install(owner, name, type(declared)(call) if is_descriptor else call)
