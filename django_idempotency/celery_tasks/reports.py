"""A worker reports to the outbox what became of a task with ``resend_after``.

It uses signals, because a project may override hooks such as ``on_success`` without calling ``super()``.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import UUID

from celery import signals, states
from celery.exceptions import Ignore, TimeLimitExceeded
from django.db import Error as DatabaseFailure, connections

from ..conf import current
from ..outbox.celery_messages import COPY_HEADER
from ..storage import sent_tasks
from ..storage.connecting import closed_again, drop_if_broken
from ..storage.errors import error_class

if TYPE_CHECKING:
    from ..storage.sent_tasks import Tasks

logger = logging.getLogger("django_idempotency")


class NeedlessCopy(Ignore):  # type: ignore[misc]
    """Unlike the project's own ``Ignore``, it says nothing about the task."""


def ignore_needless_copy(request: Any) -> None:
    """:raises NeedlessCopy: this message was sent again, and its task has been reported on or given up since.

    It would begin a second series of retries, or run the task again after its record has expired.
    """
    expected_at = request.get(COPY_HEADER)
    if not expected_at:
        return
    for alias in current().DATABASES:
        if sent_tasks.select(alias, request.id).filter(expected_at=expected_at, resend_at__isnull=False).exists():
            return
    raise NeedlessCopy


@signals.task_postrun.connect
def _report_run(sender: Any, task_id: str, state: str | None, retval: Any, **_: Any) -> None:
    if not _is_kept(sender) or sender.request.is_eager or isinstance(retval, NeedlessCopy):
        return
    if state in (states.SUCCESS, states.IGNORED):
        _change_row(task_id, _delete)
    elif state == states.FAILURE:
        # Not the text of the error, which may quote arguments.
        _change_row(task_id, partial(sent_tasks.give_up, reason=type(retval).__name__))
    elif state == states.RETRY:
        pause, _longest_wait = sender.find_resend_limits()
        _change_row(task_id, partial(sent_tasks.expect, countdown=_find_countdown(retval), pause=pause))


@signals.task_failure.connect
def _report_time_limit(sender: Any, task_id: str, exception: BaseException, **_: Any) -> None:
    """The main process sends this, because it has killed the one that would have reported."""
    if _is_kept(sender) and isinstance(exception, TimeLimitExceeded):
        _change_row(task_id, partial(sent_tasks.give_up, reason="TimeLimitExceeded"))


@signals.task_revoked.connect
def _report_revocation(sender: Any, request: Any, expired: bool, terminated: bool, **_: Any) -> None:
    if not _is_kept(sender) or terminated:  # A shutdown can terminate a task too.
        return
    if expired:
        _change_row(request.id, partial(sent_tasks.give_up, reason="Its message has expired."))
    else:
        _change_row(request.id, _delete)


def _is_kept(task: Any) -> bool:
    return hasattr(task, "find_resend_limits") and task.resend_after is not None


def _find_countdown(retry: Any) -> float:
    when = getattr(retry, "when", None)
    if isinstance(when, datetime):
        return max(0.0, when.timestamp() - time.time())
    if isinstance(when, int | float):
        return float(when)
    return 0.0


def _delete(rows: Tasks) -> int:
    deleted, _by_model = rows.delete()
    return deleted


def _change_row(task_id: str, change: Callable[[Tasks], int]) -> None:
    try:
        staged_id = UUID(task_id)
    except ValueError:
        return  # It was not staged.
    for alias in current().DATABASES:
        try:
            with closed_again(connections[alias]):
                if change(sent_tasks.select(alias, staged_id)):
                    return
        except DatabaseFailure as error:
            logger.warning("The task %s may be sent again, because %r failed: %s", task_id, alias, error_class(error))
            drop_if_broken(connections[alias])
