"""Where an operation continues in ``preconditions``, if an action of ``PreconditionMixin`` has started it.

For example, the action "pay" checks ``If-Match`` for an order. Its operation then reserves the order's row, so that no
second payment can begin, and the version of the row rises when the operation has finished.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from typing import Any, Protocol
from uuid import UUID

from ..claims.hooks import load_hook
from ..core.progress import Progress
from .claim import PhasedClaim
from .terms import RESERVATION

# By its path, because a sweeper needs it too, and may have imported no view.
_RAISING_VERSION = "django_idempotency.preconditions.operations.raising_version"

BeforeSeal = Callable[[int], None]
"""It is called in the last transaction of an operation, with the status of its answer."""


class ReservableRow(Protocol):
    def reserve(self, record_id: UUID) -> None: ...

    def describe(self) -> dict[str, Any]: ...


action_row: ContextVar[ReservableRow | None] = ContextVar("django_idempotency_action_row", default=None)
"""The row that the running extra action has loaded. ``RunningAction`` sets it, and it is None outside an action."""


def note_reservation(record_id: UUID) -> dict[str, Any]:
    """Reserve the row of the running action for a new operation. Return the terms by which a sweeper finds that row."""
    row = action_row.get()
    if row is None:
        return {}
    row.reserve(record_id)
    return {RESERVATION: row.describe()}


def around_run(claim: PhasedClaim, progress: Progress | None) -> AbstractContextManager[BeforeSeal]:
    """Put this around each run of an operation."""
    if progress is None or RESERVATION not in progress.terms:
        return nullcontext(lambda _status: None)
    raising_version: AbstractContextManager[BeforeSeal] = load_hook(_RAISING_VERSION)(claim, progress)
    return raising_version
