"""The tasks that a queue has confirmed. Their rows are changed together, which saves a round trip for each.

If the process dies first, a sweeper sends the staged ones again. Of the held ones, only the latest is ever here: the
statement that marks the next one as taken deletes it.

A crash in a request leaves at most one held message in doubt, or repeats at most one staged plain task. A crash of the
background thread or of a sweep can repeat a whole batch of staged tasks.
"""

from __future__ import annotations

from ..failpoints import hit_failpoint
from ..models import StagedTask
from . import sent_tasks, staged_tasks
from .queues import CELERY_TAKEN
from .queues.base import Resending


class ConfirmedTasks:
    def __init__(self, alias: str) -> None:
        self.alias = alias
        self._done: list[StagedTask] = []
        self._expected: dict[StagedTask, Resending] = {}

    def add(self, row: StagedTask, resending: Resending | None = None) -> None:
        hit_failpoint("after_sent")
        if resending:
            self._expected[row] = resending
        else:
            self._done.append(row)
        if len(self._done) + len(self._expected) >= staged_tasks.BATCH:
            self.record()

    def take_next(self, held: StagedTask) -> bool:
        """Mark a held task as taken. Return ``False`` if another sender was faster."""
        is_taken = staged_tasks.change_kind(self.alias, held, held.kind, CELERY_TAKEN, deleting=self._done)
        self._done = []
        return is_taken

    def record(self) -> None:
        """Delete the rows. With ``resend_after``, a row waits for its worker instead."""
        done, expected, self._done, self._expected = self._done, self._expected, [], {}
        staged_tasks.delete(self.alias, done)
        sent_tasks.expect_first_messages(self.alias, expected)
