"""The place of these in 0.6.0. Pickled errors name it."""

from django_idempotency.preconditions.mixin import PreconditionMixin, PreconditionRequired

__all__ = ["PreconditionMixin", "PreconditionRequired"]
