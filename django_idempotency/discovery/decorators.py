"""Tell the decorators that may check access from those that are known not to."""

from __future__ import annotations

from typing import Any

from ..http.layers import layers_of
from ..internals.django.decorators import decorators_in
from ..internals.python import defining_module

_HARMLESS = (
    "contextlib",  # atomic()
    "django.db.",
    "django.views.",
    "django_idempotency.",
    "drf_spectacular.",
    "ninja.",
    "rest_framework.",
)
"""The decorators of these modules check no access."""


def has_unknown_decorator(handler: Any) -> bool:
    """Return ``True`` if a decorator of ``handler`` may check access, ``False`` otherwise."""
    wrappers = [layer for layer in layers_of(handler) if len([*layers_of(layer)]) > 1]
    modules = [getattr(each, "__module__", "") for layer in wrappers for each in decorators_in(layer)]
    modules += [defining_module(layer) for layer in wrappers if not decorators_in(layer)]
    return any(not module.startswith(_HARMLESS) for module in modules)
