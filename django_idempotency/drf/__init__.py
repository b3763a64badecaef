"""Keys for Django REST framework: a mixin for views and viewsets, a decorator for single handlers."""

from typing import TYPE_CHECKING

from .decorator import idempotent
from .mixin import IdempotencyMixin

__all__ = ["IdempotencyMixin", "PreconditionMixin", "idempotent"]

if TYPE_CHECKING:
    from ..preconditions.mixin import PreconditionMixin
else:

    def __getattr__(name: str) -> type:
        """Only a project that uses preconditions imports them."""
        if name != "PreconditionMixin":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from ..preconditions.mixin import PreconditionMixin

        return PreconditionMixin
