"""The place of these in 0.6.0. Pickled errors name it, and the tests of its example project."""

from django_idempotency.operations.definitions import DidNotHappen, Happened, Unknown, UnknownCode, registry

__all__ = ["DidNotHappen", "Happened", "Unknown", "UnknownCode", "registry"]
