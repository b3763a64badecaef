"""What an operation carries from its first run to each later one: the tenant, the language and the time zone."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from django.conf import settings
from django.utils import timezone, translation

from ..core.contexts import contextmanager
from ..tenants import in_schemas, read_schemas
from .terms import CONTEXT


def note_context() -> dict[str, Any]:
    """Return the terms for what differs from the settings. A sweeper of 0.5.0 leaves a record with them alone."""
    context: dict[str, Any] = {}
    if schemas := read_schemas():
        context["schemas"] = schemas
    language = translation.get_language()
    if language != settings.LANGUAGE_CODE:
        context["language"] = language
    zone = getattr(timezone.get_current_timezone(), "key", settings.TIME_ZONE)  # A fixed offset has no name.
    if zone != settings.TIME_ZONE:
        context["time_zone"] = zone
    return {CONTEXT: context} if context else {}


@contextmanager
def restored_context(terms: Mapping[str, Any]) -> Iterator[None]:
    """:raises NeedsReview: the tenant cannot be restored."""
    context = terms.get(CONTEXT, {})
    with (
        in_schemas(context.get("schemas", {}), must_exist=True),
        translation.override(context.get("language", settings.LANGUAGE_CODE)),
        timezone.override(context.get("time_zone")),
    ):
        yield
