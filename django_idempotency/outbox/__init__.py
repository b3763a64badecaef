"""The outbox: a task is stored in the transaction of its effect, and sent to its queue after the COMMIT."""

from typing import TYPE_CHECKING

from ..core.lazy_modules import import_export

__all__ = ["Unroutable", "send_at_once", "stage"]

_EXPORTS = {"Unroutable": ".errors.Unroutable", "send_at_once": ".deferring.send_at_once", "stage": ".staging.stage"}

if TYPE_CHECKING:
    from .deferring import send_at_once
    from .errors import Unroutable
    from .staging import stage
else:

    def __getattr__(name: str) -> object:
        return import_export(__name__, name, _EXPORTS)


def __dir__() -> list[str]:
    return [*globals(), *__all__]
