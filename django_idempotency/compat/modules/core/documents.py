"""The place of ``NotStorable`` in 0.3.0."""

from django_idempotency.core.values.documents import NotStorable

__all__ = ["NotStorable"]
