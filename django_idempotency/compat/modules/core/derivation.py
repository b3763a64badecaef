"""The place of ``derive_key`` in 0.6.0, from which the tests of its example project import it."""

from django_idempotency.operations.derivation import derive_key

__all__ = ["derive_key"]
