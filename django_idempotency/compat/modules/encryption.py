"""The place of these in 0.6.0. Pickled errors name it."""

from django_idempotency.storage.encryption import CannotDecrypt

__all__ = ["CannotDecrypt"]
