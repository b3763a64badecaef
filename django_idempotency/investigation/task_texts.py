"""What the admin and the commands say about a task that waits for a person."""

from collections.abc import Mapping
from datetime import timedelta
from uuid import UUID

from django.utils.translation import gettext as _, gettext_lazy, pgettext

from ..models import IdempotencyKey, StagedTask
from .display import describe_for_list, format_exact_time

_CLOCKS_DIFFER = timedelta(seconds=1)
"""On SQLite, the two times come from clocks of different precision."""

HOW_TO_FIND_OUT = (
    gettext_lazy("Look for its effect first, such as the invoice or the mail for its request."),
    gettext_lazy("If its last error has no task id, a task of Celery has the id beside its name."),
    gettext_lazy("The workers of Celery, Huey and RQ log the task id, at the level INFO."),
    gettext_lazy(
        "Those of Django Q log another name instead, by default django_q.humanhash.humanize('ID'). In manage.py shell, "
        "django_q.tasks.fetch('ID') finds a task that has ended, but by default only among the last 250 successes."
    ),
    gettext_lazy("Those of Dramatiq log a task that succeeds only if they run with --verbose."),
    gettext_lazy(
        "A backend of django.tasks makes its own id, so no log has the one that you see here. Look for the task's name "
        "from its time on. Workers log that at the level INFO, if LOGGING lets it pass, and dj-queue has it only in "
        "its table of jobs. Other requests' tasks have that name too, so a line alone does not prove that it has run."
    ),
    gettext_lazy("If you find nothing, it may still be running, or wait in its queue or for its delay."),
)


def find_own_record(task: StagedTask, records: Mapping[UUID, IdempotencyKey]) -> IdempotencyKey | None:
    """Return the record of the task's request if it is among these, which are given by their ids."""
    record = records.get(task.record_id) if task.record_id else None
    # Once a record has expired, another request with the same key gets the same id.
    return record if record is not None and record.claimed_at <= task.staged_at + _CLOCKS_DIFFER else None


def describe_origin(task: StagedTask, record: IdempotencyKey | None, *, may_name_caller: bool = True) -> str:
    """Say which request has started the task.

    :param record: what ``find_own_record`` has returned.
    :param may_name_caller: whether the reader may see the caller and the endpoint without that record.
    """
    if record is not None:
        return describe_for_list(record, format_exact_time(record.claimed_at))
    if task.record_id is None:
        return pgettext("idempotency", "unknown")
    if task.scope and may_name_caller:
        # In the words of a record, which shorten a credential.
        return _("%s; its record is gone") % describe_for_list(IdempotencyKey(scope=task.scope))
    return _("record not found; it may have expired")
