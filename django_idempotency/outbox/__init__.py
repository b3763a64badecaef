"""The outbox: a task is stored in the transaction of its effect, and sent to its queue at least once."""

from .errors import Unroutable
from .staging import stage

__all__ = ["Unroutable", "stage"]
