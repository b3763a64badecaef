"""Operations: phases and calls to other systems that can go on after a kill at any point."""

from typing import TYPE_CHECKING

from ..core.lazy_modules import import_export

__all__ = [
    "Answer",
    "CallInTransaction",
    "Declined",
    "DidNotHappen",
    "Happened",
    "MayNotSendAgain",
    "MisusedOperation",
    "NotExecuted",
    "NotStorable",
    "Op",
    "Operation",
    "OperationChanged",
    "Record",
    "Resolution",
    "System",
    "Unknown",
    "derive_key",
    "operation",
]

_EXPORTS = {
    "Answer": ".answers.Answer",
    "CallInTransaction": ".answers.CallInTransaction",
    "Declined": ".answers.Declined",
    "DidNotHappen": ".definitions.DidNotHappen",
    "Happened": ".definitions.Happened",
    "MayNotSendAgain": ".answers.MayNotSendAgain",
    "MisusedOperation": ".hold_reasons.MisusedOperation",
    "NotExecuted": ".answers.NotExecuted",
    "NotStorable": "..core.values.documents.NotStorable",
    "Op": ".steps.Op",
    "Operation": ".declare.Operation",
    "OperationChanged": ".answers.OperationChanged",
    "Record": ".definitions.RecordWithCall",
    "Resolution": ".definitions.Resolution",
    "System": ".systems.System",
    "Unknown": ".definitions.Unknown",
    "derive_key": ".derivation.derive_key",
    "operation": ".declare.operation",
}

if TYPE_CHECKING:
    from ..core.values.documents import NotStorable
    from .answers import Answer, CallInTransaction, Declined, MayNotSendAgain, NotExecuted, OperationChanged
    from .declare import Operation, operation
    from .definitions import DidNotHappen, Happened, RecordWithCall as Record, Resolution, Unknown
    from .derivation import derive_key
    from .hold_reasons import MisusedOperation
    from .steps import Op
    from .systems import System
else:

    def __getattr__(name: str) -> object:
        return import_export(__name__, name, _EXPORTS)


def __dir__() -> list[str]:
    return [*globals(), *__all__]
