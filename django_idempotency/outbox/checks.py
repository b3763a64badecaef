"""The system check of the outbox: tasks that wait for too long."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from django.core.checks import CheckMessage

from ..check_ids import build_message
from ..core.wording import in_words, number_of
from .resending import count_overdue
from .staged_tasks import is_readable, measure_backlog


def check_unsent_tasks(alias: str, *, older_than: timedelta) -> Iterator[CheckMessage]:
    backlog = measure_backlog(alias)
    if backlog.oldest > older_than:
        yield build_message(
            "W073",
            f"{alias!r} has {number_of(backlog.staged, 'unsent task')}, the oldest for {in_words(backlog.oldest)}.",
            "The admin shows the last error of each. If there is none, run manage.py idempotency sweep, as a role "
            "with rights on idempotency_staged_task.",
        )
    overdue = count_overdue(alias, by=older_than.total_seconds()) if is_readable(alias) else 0
    if overdue:
        yield build_message(
            "W073",
            f"{alias!r} has {number_of(overdue, 'sent task')} that no worker has reported on in time.",
            "They wait in a long queue, or are lost. Check that workers and a sweeper run and keep up, and that "
            "the workers have registered these tasks.",
        )
