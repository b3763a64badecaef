"""Send a held message so that no crash, and no other sender, sends it a second time.

A held message is that of a plain ``delay()``, which has waited for the COMMIT. The ``kind`` of its row changes from
``CELERY_HELD`` to ``CELERY_TAKEN`` before it is published, and the row is deleted afterwards. So a row that stays taken
may have been sent. It is sent again only if ``@once`` would recognise a second delivery (``may_repeat``).

That needs a ``key`` that is a template, and no task that follows, as in a chain, a chord or a ``link``. Also, less than
twelve hours must have passed since the call, or half of a ``retention`` that the project has set.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from threading import Lock

from django.db import connections

from ..core.errors import OutcomeUnknown
from ..failpoints import hit_failpoint
from ..models import StagedTask
from ..storage.standbys import require_replicated
from ..transactions.errors import error_class
from . import sent_tasks, staged_tasks
from .confirmed_tasks import ConfirmedTasks
from .errors import BrokerUnreachable, MayBeSent, describe_failure
from .queues import CELERY_HELD, CELERY_TAKEN, HeldMessage, Message, Producers
from .threads import send_within, try_to_send

logger = logging.getLogger("django_idempotency")


def send_once(confirmed: ConfirmedTasks, row: StagedTask, held: HeldMessage, seconds: float) -> Exception | None:
    """Send the message of a row, and add it to ``confirmed`` or record the failure. Return None unless it has failed.

    :param seconds: how long to wait for the connection, and then for the confirmation.
    """
    alias = confirmed.alias
    if row.kind == CELERY_TAKEN and not held.may_repeat:
        _give_up(alias, row, held)
        return MayBeSent()
    # Connect before the row is marked as taken, so that a crash while the broker is down leaves nothing in doubt.
    [error] = send_within(seconds, [Message(held.connect, held.broker)])
    if error is not None:
        _keep(alias, row, error)
        return error
    if not confirmed.take_next(row):
        return None  # Another sender was faster.
    try:
        require_replicated(connections[alias])  # After a failover, the row would look unsent.
    except OutcomeUnknown as unreplicated:
        _record(alias, row, held, unreplicated)
        return unreplicated
    hit_failpoint("before_sent")
    outcomes = _send_in_thread(held, seconds, if_late=partial(_record, alias, row, held))
    if not outcomes:
        return BrokerUnreachable()
    [error] = outcomes
    if error is None:
        confirmed.add(row)
    else:
        _record(alias, row, held, error)
    return error


def send_unstored(held: HeldMessage, seconds: float) -> Exception | None:
    """Send a message that has no row. After any other error than ``MayBeSent``, the broker does not have it."""
    [error] = send_within(seconds, [Message(held.connect, held.broker)])
    if error is not None:
        return error
    outcomes = _send_in_thread(held, seconds, if_late=lambda _: None)
    return outcomes[0] if outcomes else MayBeSent()


def _send_in_thread(
    held: HeldMessage, seconds: float, if_late: Callable[[Exception | None], None]
) -> list[Exception | None]:
    """Return a list with the outcome. After ``seconds``, return an empty one, and let the thread call ``if_late``.

    Each thread tries to acquire ``first`` when it is done sending or waiting. The second one gets the outcome.
    """
    outcomes: list[Exception | None] = []
    first = Lock()

    def send(producers: Producers) -> None:
        outcomes.append(try_to_send(Message(held.send, held.broker), producers))
        if not first.acquire(blocking=False):
            if_late(outcomes[0])

    send_within(seconds, [Message(send, held.broker)])
    return [] if first.acquire(blocking=False) else outcomes


def _record(alias: str, row: StagedTask, held: HeldMessage, error: Exception | None) -> None:
    if error is None:
        hit_failpoint("after_sent")
        staged_tasks.delete(alias, [row])
    elif not isinstance(error, MayBeSent):
        if row.kind == CELERY_HELD:  # Otherwise, an earlier attempt is still in doubt.
            staged_tasks.change_kind(alias, row, CELERY_TAKEN, CELERY_HELD)
        _keep(alias, row, error)
    elif held.may_repeat:
        _keep(alias, row, error)
    else:
        logger.warning("The broker has not confirmed the task %s (%s): %s", row.name, row.pk, error_class(error))
        _give_up(alias, row, held)


def _keep(alias: str, row: StagedTask, error: Exception) -> None:
    reason = describe_failure(error)
    logger.warning("The task %s (%s) was not sent, and is kept: %s", row.name, row.pk, reason)
    staged_tasks.postpone(alias, row, reason)


def _give_up(alias: str, row: StagedTask, held: HeldMessage) -> None:
    reason = f"It may have been sent, with the task id {held.task_id}."
    if sent_tasks.give_up(sent_tasks.select(alias, row.pk).filter(kind=CELERY_TAKEN), reason):
        logger.error("The task %s (%s) is not sent again: %s", row.name, row.pk, reason)
