"""The place of these in 0.6.0. Pickled errors name it."""

from django_idempotency.operations.hold_reasons import (
    KilledSweepers,
    LostConnection,
    LostPhases,
    MisusedOperation,
    NotKnownYet,
    OutOfTime,
    TurnedAway,
    UnansweredCall,
    UnconfirmedCommit,
    UndecidableCall,
    UnexecutedCall,
    UnfinishedOperation,
)

__all__ = [
    "KilledSweepers",
    "LostConnection",
    "LostPhases",
    "MisusedOperation",
    "NotKnownYet",
    "OutOfTime",
    "TurnedAway",
    "UnansweredCall",
    "UnconfirmedCommit",
    "UndecidableCall",
    "UnexecutedCall",
    "UnfinishedOperation",
]
