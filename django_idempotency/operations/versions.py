"""Raise the version of the row whose action has started an operation, whoever finishes that operation.

Nothing raises it under a running action, which may compare the version by itself. Its end does, or else the sweeper.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import asdict
from functools import partial
from typing import Any
from uuid import UUID

from django.db import Error as DatabaseFailure

from ..claims.phased import PhasedClaim
from ..claims.reservations import Reservation
from ..claims.watched_rows import WatchedRow
from ..core.contexts import contextmanager
from ..core.progress import Progress
from .terms import RESERVATION

BeforeSeal = Callable[[int], None]
"""It is called in the last transaction of an operation, with the status of its answer."""


class ActionRow(WatchedRow):
    """A row that a running action has loaded."""

    def __init__(self, reservation: Reservation) -> None:
        super().__init__(reservation)
        self._refusal: type[Exception] | None = None
        self._unfinished: UUID | None = None
        self._has_own_unfinished = False
        self._finished: dict[UUID, Reservation] = {}

    def note_tag(self, reservation: Reservation, unfinished: UUID | None, refusal: type[Exception]) -> None:
        """Let the operations of this action reserve the row, because its tag has been checked.

        :param unfinished: the record id of the operation that had the row then. Only that one may run.
        :param refusal: what any other operation raises instead of beginning.
        """
        self.reservation = reservation
        self._unfinished = unfinished
        self._refusal = refusal

    def reserve(self, record_id: UUID) -> None:
        """Call this before a new operation begins."""
        if self._refusal is None or self._has_own_unfinished:
            return
        # Even if a sweeper has finished the other operation since the check: the tag is outdated then.
        if self._unfinished not in (None, record_id):
            raise self._refusal
        self._release()
        if not self.reservation.take_for_operation(record_id):
            raise self._refusal

    @contextmanager
    def running(self, claim: PhasedClaim, reservation: Reservation) -> Iterator[BeforeSeal]:
        record_id = claim.row.id
        was_reserved = False

        def mark_finished(_status: int) -> None:
            nonlocal was_reserved
            was_reserved = reservation.mark_finished(record_id)

        self.has_written = True
        if self._unfinished == record_id:
            self._unfinished = None
        try:
            yield mark_finished
        finally:
            self._has_own_unfinished |= claim.sealed is None and claim.progress is not None
            if claim.sealed is not None and was_reserved:
                self._finished[record_id] = reservation
                if claim.sealed.status < 400:
                    self.spend(self.reservation.version)

    def end(self) -> bool:
        """Call this after the action. Return whether the version had to be raised."""
        has_raised = self.raise_if_changed()
        self._release()
        return has_raised

    def _release(self) -> None:
        while self._finished:
            record_id, reservation = self._finished.popitem()
            reservation.release_from_operation(record_id)


action_rows: ContextVar[list[ActionRow]] = ContextVar("django_idempotency_action_rows")
"""The rows of the running action. The first is that of its tag."""


def note_reservation(record_id: UUID) -> dict[str, Any]:
    """Reserve the row of the running action for a new operation. Return the terms by which a sweeper finds that row."""
    rows = action_rows.get([])
    if not rows:
        return {}
    rows[0].reserve(record_id)
    return {RESERVATION: asdict(rows[0].reservation)}


@contextmanager
def raising_version(claim: PhasedClaim, progress: Progress | None) -> Iterator[BeforeSeal]:
    """Put this around each run of an operation."""
    if progress is None or RESERVATION not in progress.terms:
        yield lambda _status: None
        return
    reservation = Reservation(**progress.terms[RESERVATION])
    for row in action_rows.get([]):
        if row.reservation.row == reservation.row:
            with row.running(claim, reservation) as before_seal:
                yield before_seal
            return
    with WatchedRow(reservation) as watched:
        version, _ = watched.read()
        try:
            yield partial(_raise_and_release, watched, version, claim.row.id)
        finally:
            with suppress(DatabaseFailure):  # A phase may have changed the row, although the operation is unfinished.
                watched.raise_if_changed()


def _raise_and_release(watched: WatchedRow, version: int | None, record_id: UUID, status: int) -> None:
    was_reserved = watched.reservation.mark_finished(record_id)
    if was_reserved and status < 400:
        watched.spend(version)
    watched.raise_if_changed()
    watched.reservation.release_from_operation(record_id)


def raise_version_of_mark(mark: str) -> None:
    """Raise the version for an action that has died after its operation. ``mark`` is the reason of its slot."""
    with suppress(json.JSONDecodeError):  # A failed sweep has replaced it.
        watched = WatchedRow(Reservation(**json.loads(mark)))
        watched.spend(watched.read()[0])
        watched.raise_if_changed()
