"""Keys for Django REST framework: a mixin for views and viewsets, a decorator for single handlers."""

from typing import TYPE_CHECKING

from ..core.lazy_modules import import_export

__all__ = ["IdempotencyMixin", "PreconditionMixin", "idempotent"]

_EXPORTS = {
    "IdempotencyMixin": ".mixin.IdempotencyMixin",
    "PreconditionMixin": "..preconditions.mixin.PreconditionMixin",
    "idempotent": ".decorator.idempotent",
}

if TYPE_CHECKING:
    from ..preconditions.mixin import PreconditionMixin
    from .decorator import idempotent
    from .mixin import IdempotencyMixin
else:

    def __getattr__(name: str) -> object:
        return import_export(__name__, name, _EXPORTS)


def __dir__() -> list[str]:
    return [*globals(), *__all__]
