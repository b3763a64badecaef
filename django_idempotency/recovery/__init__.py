"""What becomes of a claim whose worker is gone: a sweeper finds out, or a person decides.

``support/`` finds records for that person, and describes them.
"""

from typing import TYPE_CHECKING

from ..core.lazy_modules import import_export

__all__ = ["answer_call"]

_EXPORTS = {"answer_call": ".outside_answers.answer_call"}

if TYPE_CHECKING:
    from .outside_answers import answer_call
else:

    def __getattr__(name: str) -> object:
        return import_export(__name__, name, _EXPORTS)


def __dir__() -> list[str]:
    return [*globals(), *__all__]
