"""The place of ``UnknownType`` in 0.3.0."""

from django_idempotency.core.values.registry import UnknownType

__all__ = ["UnknownType"]
