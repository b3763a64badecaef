"""Keys over HTTP for plain Django views, and what the REST framework part shares with them."""

from typing import TYPE_CHECKING

from ..core.lazy_modules import import_export

__all__ = ["idempotent_view"]

_EXPORTS = {"idempotent_view": ".decorator.idempotent_view"}

if TYPE_CHECKING:
    from .decorator import idempotent_view
else:

    def __getattr__(name: str) -> object:
        return import_export(__name__, name, _EXPORTS)


def __dir__() -> list[str]:
    return [*globals(), *__all__]
