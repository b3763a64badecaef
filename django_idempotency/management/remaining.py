"""The work that is left for sweepers and people, and what to do about each kind."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from django.db.models import Count, Q

from ..core.wording import number_of
from ..storage import staged_tasks
from ..storage.ages import is_stale, needs_review
from ..storage.causes import unfinished_keys
from ..storage.dialects import Now
from ..storage.transaction_state import time_limit


@dataclass(frozen=True)
class Remaining:
    due: int
    paused: int
    needs_review: int
    unsent_tasks: int

    def describe(self, *, sweeps_again: bool) -> Iterator[str]:
        """Yield a line for each kind of work that is left."""
        if self.due:
            advice = "Sweep again, or pass --forever."
            if sweeps_again:
                advice = "The next sweep continues."
            yield f"{number_of(self.due, 'key')} still due. {advice}"
        if self.paused:
            yield (
                f"{number_of(self.paused, 'key')} paused until a later sweep. "
                "If the cause is fixed, manage.py idempotency resume ends the pause."
            )
        if self.needs_review:
            yield (
                f"{number_of(self.needs_review, 'key')} needing review, which sweeps skip. "
                "Fix the cause and run manage.py idempotency resume, or decide in the admin."
            )
        if self.unsent_tasks:
            yield f"{number_of(self.unsent_tasks, 'task')} unsent. A later sweep tries again."


def count_remaining(alias: str) -> Remaining:
    """Count in one pass over the claims. Requests that are running normally are left out."""
    due = Q(is_stale())
    interrupted = Q(held_reason__isnull=False) | Q(lease_expires_at__lte=Now())
    with time_limit(alias):
        keys = unfinished_keys(alias).aggregate(
            due=Count("pk", filter=due),
            paused=Count("pk", filter=interrupted & ~due & ~needs_review()),
            needs_review=Count("pk", filter=needs_review()),
        )
        tasks = staged_tasks.measure_backlog(alias)
    return Remaining(**keys, unsent_tasks=tasks.staged)
