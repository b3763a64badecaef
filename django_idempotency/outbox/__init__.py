"""The outbox: a task is stored in the transaction of its effect, and sent to its queue at least once."""

from .staging import stage

__all__ = ["stage"]
