"""Protect all views of an ``include()`` or a router by one call in the URLconf."""

from .patterns import protect

__all__ = ["protect"]
