"""Find out how a generic view names, stores and shows its object."""

from __future__ import annotations

from typing import Any


def lookup_argument(view: Any) -> str:
    """Return the name of the argument by which a URL names the object."""
    return str(view.lookup_url_kwarg or view.lookup_field)


def write_alias(view: Any) -> str:
    """Return the database that the objects are written to. A queryset that locks is routed as a write."""
    return str(view.get_queryset().select_for_update().db)


def find_serializer(response: object) -> Any:
    """Return the serializer that has made the data of a response, or None."""
    return getattr(getattr(response, "data", None), "serializer", None)
