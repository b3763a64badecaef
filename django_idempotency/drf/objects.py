"""Find out how a generic view names, stores and shows its object."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from ..core.contexts import contextmanager


def lookup_argument(view: Any) -> str:
    """Return the name of the argument by which a URL names the object."""
    return str(view.lookup_url_kwarg or view.lookup_field)


def has_queryset(view: Any) -> bool:
    """Return ``False`` if the view finds its object by ``get_object()`` alone, ``True`` otherwise."""
    from rest_framework.generics import GenericAPIView  # It imports the project's filters, which may import us.

    return view.queryset is not None or type(view).get_queryset is not GenericAPIView.get_queryset


def read_from(alias: str | None, queryset: Any) -> Any:
    """Return a queryset that reads from this database, even if a router prefers a replica."""
    return queryset if queryset.db == alias else queryset.using(alias)


def write_alias(view: Any) -> str:
    """Return the database that the objects are written to. A queryset that locks is routed as a write."""
    return str(view.get_queryset().select_for_update().db)


def find_serializer(response: object) -> Any:
    """Return the serializer that has made the data of a response, or None."""
    return getattr(getattr(response, "data", None), "serializer", None)


@contextmanager
def replace_method(view: object, name: str, replacement: Callable[..., Any]) -> Iterator[None]:
    """Replace a method on the instance. A method of the mixin would be skipped by overrides without ``super()``."""
    original = getattr(view, name)
    setattr(view, name, replacement)
    try:
        yield
    finally:
        setattr(view, name, original)
