"""The arguments of Django's decorators, which they keep only in their closures."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.utils.decorators import method_decorator

from ..python import closure_of, defining_module


def decorators_in(layer: Any) -> Sequence[Any]:
    """Return the decorators of a layer that ``method_decorator`` has made, innermost first. Other layers have none."""
    return closure_of(layer).get("decorators", ()) if defining_module(layer) == method_decorator.__module__ else ()


def required_methods(layer: Any) -> Sequence[str] | None:
    """Return the methods of a layer that ``require_http_methods`` has made, or None."""
    return closure_of(layer).get("request_method_list")
