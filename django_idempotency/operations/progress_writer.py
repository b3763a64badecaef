"""Write the steps of an operation to its record, and remember which of them have committed.

Each ``write`` also renews the lease, and succeeds only while the attempt owns the record. It may be part of a phase's
transaction, so its steps count only after ``note_committed``.
"""

from dataclasses import replace

from django.db import connections

from ..core.progress import Progress
from ..core.states import ClaimRow
from ..storage import Store
from ..storage.contents import ProgressColumns, write_progress
from ..transactions.broken_connections import repeat_if_broken


class ProgressWriter:
    """The writes of one attempt. Each method is given the claim's present row, whose owner token may change."""

    progress: Progress | None = None
    """The committed steps of the operation. None before its first phase or call."""

    _stored: ProgressColumns | None = None
    """The steps as this attempt has last stored them, if the next write may append to them. See ``note_committed``."""

    _stale_after = 0.0
    """The seconds from the end of the lease until a sweeper may take over."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def keep_sweepers_away(self, seconds: float) -> None:
        """With each later write, let a sweeper take over only so many seconds after the end of the lease."""
        self._stale_after = seconds

    def adopt(self, progress: Progress | None) -> None:
        """Go on from the steps that another attempt or a webhook has stored."""
        self.progress, self._stored = progress, None

    @property
    def least_steps(self) -> int:
        """The minimum number of steps that the record must have for a write or a seal to succeed."""
        # The phase "reserve" has committed, and a failover has lost it. Our next write would list it as done without
        # its rows, so that write must fail. A call's lost record may be written again, because the charge still exists.
        return self.progress.steps_to_last_phase if self.progress else 0

    def write(self, row: ClaimRow, progress: Progress, *, durable: bool) -> ProgressColumns | None:
        """Write in the open transaction, if there is one. Return None if the key or a committed phase is lost."""
        columns = self._encode(row, progress)
        # The connection may have broken during a long call, and the answer of the other system must not be lost.
        connection = connections[self._store.alias]
        is_written = repeat_if_broken(connection, lambda: self._advance(row, columns, self._stale_after, durable))
        return columns if is_written else None

    def note_committed(self, written: ProgressColumns) -> None:
        # To save time, the next write may only append its step, and check that the record has the step before. Suppose
        # this write has changed an earlier step, and added none. If a failover lost it, that check would still pass,
        # and the change would be gone. So append only after a write that has added a step, or was itself an append.
        has_added_step = len(written.steps) > len(self.progress.steps if self.progress else ())
        if has_added_step or written.kept is not None:
            self._stored = written
        self.progress = written.progress

    def mark_lost_phases(self, stored: Progress | None) -> Progress | None:
        """Mark the phases that ``stored`` lacks after a failover. Return the steps to write, if any is lost."""
        if self.progress is None:
            return None
        progress = self.progress.with_phases_lost(after=len(stored.steps) if stored else 0)
        if not progress.lost_phases:
            return None
        self.progress = progress
        return progress

    def end_lease_in(self, row: ClaimRow, seconds: float, *, may_call_arrive: bool, durable: bool) -> None:
        """Write the committed steps again, with a lease of so many seconds.

        :param may_call_arrive: the last call may still reach its system, so sweepers must leave it time for that.
        """
        if self.progress is not None:
            stale_after = self._stale_after if may_call_arrive else 0.0
            self._advance(replace(row, lease=seconds), self._encode(row, self.progress), stale_after, durable)

    def _encode(self, row: ClaimRow, progress: Progress) -> ProgressColumns:
        columns = write_progress(row.id, progress, self._store.alias, self._stored)
        self._stored = None  # If this write fails, the record may have the old steps or the new, so do not append.
        return columns

    def _advance(self, row: ClaimRow, columns: ProgressColumns, stale_after: float, durable: bool) -> bool:
        is_advanced = self._store.advance(
            row.id,
            row.owner_token,
            columns,
            lease=row.lease,
            stale_after=stale_after,
            durable=durable,
            least_steps=self.least_steps,
        )
        if is_advanced or columns.kept is None:
            return is_advanced
        # The append found steps missing, as after a failover. If they are only calls, writing all steps restores them.
        return self._advance(row, replace(columns, kept=None), stale_after, durable)
