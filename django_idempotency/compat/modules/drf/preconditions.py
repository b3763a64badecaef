"""The place of these up to 0.6.0. Pickled errors name it."""

from django_idempotency.preconditions.etags import PreconditionFailed
from django_idempotency.preconditions.mixin import PreconditionMixin, PreconditionRequired

__all__ = ["PreconditionFailed", "PreconditionMixin", "PreconditionRequired"]
