"""The place of these in 0.2.0. Pickled errors name it."""

from django_idempotency.operations.hold_reasons import (
    LostConnection,
    UnansweredCall,
    UnconfirmedCommit,
    UnfinishedOperation,
)

__all__ = ["LostConnection", "UnansweredCall", "UnconfirmedCommit", "UnfinishedOperation"]
