"""What the admin and the commands say about a task that waits for a person."""

from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from uuid import UUID

from django.utils.translation import gettext as _, gettext_lazy, pgettext

from ..models import IdempotencyKey, StagedTask
from ..outbox.message_column import decode_message
from ..outbox.queues.base import DEFERRED, DJANGO, DJANGO_WITH_OPTIONS, TAKEN
from ..storage.encryption import CannotDecrypt
from .display import describe_caller, describe_for_list, format_exact_time

_CLOCKS_DIFFER = timedelta(seconds=1)
"""On SQLite, the two times come from clocks of different precision."""

_ADVICE_BY_QUEUE = {
    "celery": gettext_lazy(
        "Celery's workers log the task id, at the level INFO. If the last error has none, it stands beside the name."
    ),
    "huey": gettext_lazy("Huey's workers log the task id, at the level INFO."),
    "rq": gettext_lazy("RQ's workers log the task id, at the level INFO."),
    "django_q": gettext_lazy(
        "Django Q's workers log a name instead of the task id, by default django_q.humanhash.humanize('ID'). In "
        "manage.py shell, django_q.tasks.fetch('ID') finds a task that has ended, but by default only among the last "
        "250 successes."
    ),
    "dramatiq": gettext_lazy("Dramatiq's workers log a task that succeeds only if they run with --verbose."),
    "django_tasks": gettext_lazy(
        "A backend of django.tasks makes its own id, so no log has the one that you see here. Look for the task's name "
        "from its time on. Workers log that at the level INFO, if LOGGING lets it pass, and dj-queue has it only in "
        "its table of jobs. Other requests' tasks have that name too, so a line alone does not prove that it has run."
    ),
}


def advise(tasks: Iterable[StagedTask]) -> list[str]:
    """Return how to find out whether these tasks have run, with their own queues."""
    queues = {_find_queue(task) for task in tasks}
    if not queues:
        return []
    return [
        _("Look for its effect first, such as the invoice or the mail for its request."),
        *(str(advice) for queue, advice in _ADVICE_BY_QUEUE.items() if queue in queues),
        _("If you find nothing, it may still be running, or wait in its queue or for its delay."),
    ]


def _find_queue(task: StagedTask) -> str | None:
    if task.kind in (DJANGO, DJANGO_WITH_OPTIONS):
        return "django_tasks"
    if task.kind not in (DEFERRED, TAKEN):
        return "celery"
    try:
        _schemas, packed = decode_message(task)
    except CannotDecrypt, StagedTask.DoesNotExist:  # The column is deferred, and the row may be gone.
        return None
    return "celery" if packed.startswith(b"{") else packed.partition(b"\n")[0].decode(errors="replace")


def name_task(task: StagedTask) -> str:
    """Return ``user 5: send_invoice``, with the task's id. The admin's history keeps it, so it has no user's name."""
    caller = describe_caller(IdempotencyKey(scope=task.scope or ""))
    return f"{caller}: {task}" if caller else str(task)


def find_own_record(task: StagedTask, records: Mapping[UUID, IdempotencyKey]) -> IdempotencyKey | None:
    """Return the record of the task's request if it is among these, which are given by their ids."""
    record = records.get(task.record_id) if task.record_id else None
    # Once a record has expired, another request with the same key gets the same id.
    return record if record is not None and record.claimed_at <= task.staged_at + _CLOCKS_DIFFER else None


def describe_origin(
    task: StagedTask,
    record: IdempotencyKey | None,
    name_caller: Callable[[IdempotencyKey], str] = describe_caller,
    *,
    may_name_caller: bool = True,
) -> str:
    """Say which request has started the task.

    :param record: what ``find_own_record`` has returned.
    :param may_name_caller: whether the reader may see the caller and the endpoint without that record.
    """
    if record is not None:
        return describe_for_list(record, name_caller(record), format_exact_time(record.claimed_at))
    if task.record_id is None:
        return pgettext("idempotency", "unknown")
    if task.scope and may_name_caller:
        gone = IdempotencyKey(scope=task.scope)  # The words for a record shorten a credential.
        return _("%s; its record is gone") % describe_for_list(gone, name_caller(gone))
    return _("record not found; it may have expired")
