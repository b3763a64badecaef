"""The views of a URLconf: ``protect()`` protects them by one call, and ``discovery/`` finds how each is protected."""

from typing import TYPE_CHECKING

from ..core.lazy_modules import import_export

__all__ = ["protect"]

# It imports REST framework, which the users of ``discovery/`` need not load.
_EXPORTS = {"protect": ".patterns.protect"}

if TYPE_CHECKING:
    from .patterns import protect
else:

    def __getattr__(name: str) -> object:
        return import_export(__name__, name, _EXPORTS)


def __dir__() -> list[str]:
    return [*globals(), *__all__]
