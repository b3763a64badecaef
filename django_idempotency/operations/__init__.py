"""Operations: phases and calls to other systems that can go on after a kill at any point."""

from ..core.values.documents import NotStorable
from .answers import Answer, CallInTransaction, Declined, MayNotSendAgain, NotExecuted, OperationChanged
from .declare import Operation, operation
from .definitions import DidNotHappen, Happened, RecordWithCall as Record, Resolution, Unknown
from .derivation import derive_key
from .hold_reasons import MisusedOperation
from .steps import Op
from .systems import System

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


def __getattr__(name: str) -> type[MisusedOperation]:
    if name != "Misused":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from ..compat.deprecation import warn

    warn("Misused", "MisusedOperation")
    return MisusedOperation
