"""Send staged tasks: each one after its COMMIT, and in a sweep those that are left.

A task is a row of ``StagedTask``, which is read as one of three kinds of message:

- A ``Message`` comes from ``stage()``, and is sent until its queue confirms it, so it may arrive twice. Its ``broker``
  is None if it needs none, like an eager task of Celery. The current thread then sends it, without a time limit.
- An ``UnbuiltMessage`` has only the arguments of a staged Celery task. Its class overrides ``apply_async()``, say to
  take a lock, so that method could not run before the COMMIT. It is called now, and builds a ``Message``.
- A ``HeldMessage`` comes from a plain ``delay()`` that was held back until the COMMIT. Its task may not be safe to run
  twice, so it goes through ``send_once``.
"""

from __future__ import annotations

import logging
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from uuid import UUID

from django.db import connections

from ..core.errors import OutcomeUnknown
from ..core.processes import per_process
from ..models import StagedTask
from ..storage.encryption import MissingSecret
from ..storage.standbys import require_replicated
from ..transactions.errors import error_class
from . import sent_tasks, staged_tasks
from .background import BackgroundSender
from .confirmed_tasks import ConfirmedTasks
from .errors import BrokerUnreachable, describe_failure
from .queues import CELERY_HELD, CELERY_TAKEN, HeldMessage, Message, UnbuiltMessage
from .sending_once import send_once
from .stored_messages import build_and_save_message, read_message
from .threads import send_within, try_to_send

logger = logging.getLogger("django_idempotency")

BATCH_SECONDS = 10.0

_PATIENCE_SECONDS = 1.0
"""How long the tasks of one COMMIT may hold the response."""

_FOREGROUND_SECONDS = 0.2
"""After this time, the other tasks of a COMMIT go out in the background. That takes a connection to the database."""

_AVOID_SECONDS = 10.0
_avoided_until: dict[object, float] = {}
"""Requests leave an unreachable broker to the sweep for a while. If each waited, they would take all workers."""

Attempts = dict[StagedTask, Exception | None]
"""The error of each task that was tried, or None if it was sent."""


class Sender:
    """What the tasks of one COMMIT share."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self.confirmed = ConfirmedTasks(alias)
        self.seconds_spent = 0.0
        self.is_replicated: bool | None = None
        """None until the first task has waited for the standby."""


def send_committed(sender: Sender, row: StagedTask, held: HeldMessage | None = None) -> None:
    """Try to send a task. Its effect is committed, so this raises only what ``task_eager_propagates`` asks for."""
    alias, propagated = sender.alias, None
    try:
        if sender.is_replicated is None:
            sender.is_replicated = _is_replicated(alias)
        if not sender.is_replicated:
            return
        stored = held or read_message(row)
        message = _take_and_build(alias, row, stored) if isinstance(stored, UnbuiltMessage) else stored
        if message is None:
            return
        # An open transaction means that a TestCase is running the on_commit hooks. Send in this thread then, because
        # the test would not roll back what another thread writes.
        if isinstance(message, Message) and (message.broker is None or connections[alias].in_atomic_block):
            error = try_to_send(message, {})
            propagated = error if message.propagates else None
            _note_own(sender, row, message, error)
        else:
            _send_to_broker(sender, row, message)
    except Exception as failure:  # noqa: BLE001
        logger.warning("The task %s (%s) is left to the sweep: %s", row.name, row.pk, error_class(failure))
    if propagated is not None:
        raise propagated


def _send_to_broker(sender: Sender, row: StagedTask, message: Message | HeldMessage) -> None:
    """Send while the response can wait, and otherwise in the background."""
    began = time.monotonic()
    if began < _avoided_until.get(message.broker, 0):
        return
    if sender.seconds_spent >= _FOREGROUND_SECONDS:
        _background().add(sender.alias, row.pk)
        return
    if isinstance(message, HeldMessage):
        error = send_once(sender.confirmed, row, message, _PATIENCE_SECONDS - sender.seconds_spent)
    else:
        [error] = send_within(_PATIENCE_SECONDS - sender.seconds_spent, [message])
    if isinstance(error, BrokerUnreachable):
        _avoided_until[message.broker] = time.monotonic() + _AVOID_SECONDS
    if isinstance(message, Message):
        _note_own(sender, row, message, error)
    sender.seconds_spent += time.monotonic() - began


def _note_own(sender: Sender, row: StagedTask, message: Message, error: Exception | None) -> None:
    _note(sender.confirmed, {row: error}, {row: message})
    if not message.is_harmless_twice:  # A crash among the following tasks must not repeat this one.
        sender.confirmed.record()


def _take_and_build(alias: str, row: StagedTask, unbuilt: UnbuiltMessage) -> Message | None:
    """Return the message of a call that this thread has staged, or None if it is left to a sweeper."""
    # Take the row first, so that no sweeper calls apply_async() too. A task class that drops duplicate calls would
    # publish nothing for the sweeper, which would then delete the row as sent.
    if not staged_tasks.take_due(alias, own=[row.pk]):
        return None
    try:
        message = build_and_save_message(alias, row, unbuilt)
    except Exception as error:  # noqa: BLE001 - recorded with the task
        _keep(alias, row, error)
        return None
    staged_tasks.leave_to_sender(alias, row)
    return message


def send_due(alias: str, *, should_stop: Callable[[], bool] = lambda: False) -> Counter[str]:
    """Send what is left on a database, and count ``tasks_sent`` and ``tasks_kept``. Any number may run at once.

    :param should_stop: asked after each batch.
    """
    return _send_rows(alias, should_stop=should_stop) if staged_tasks.has_any(alias) else Counter()


def _send_own(alias: str, ids: Sequence[UUID]) -> None:
    """Send tasks that this process has staged. It takes them as a sweeper does, so that none sends them as well."""
    for start in range(0, len(ids), staged_tasks.BATCH):
        _send_rows(alias, own=ids[start : start + staged_tasks.BATCH])


_background = per_process(partial(BackgroundSender, _send_own))


def _send_rows(
    alias: str, *, own: Sequence[UUID] = (), should_stop: Callable[[], bool] = lambda: False
) -> Counter[str]:
    counted: Counter[str] = Counter()
    unreachable: set[str] = set()
    while rows := staged_tasks.take_due(alias, without=unreachable, own=own):
        if own:
            rows.sort(key=lambda row: own.index(row.pk))  # in the order of the calls
        if not _is_replicated(alias):
            staged_tasks.give_back(alias, rows)
            counted["tasks_kept"] += len(rows)
            break
        confirmed = ConfirmedTasks(alias)
        try:
            attempts = _send_batch(confirmed, rows)
        finally:
            confirmed.record()
        staged_tasks.give_back(alias, [row for row in rows if row not in attempts])
        counted.update("tasks_sent" if error is None else "tasks_kept" for error in attempts.values())
        unreachable |= {row.name for row, error in attempts.items() if isinstance(error, BrokerUnreachable)}
        if should_stop():
            break
    return counted


def _is_replicated(alias: str) -> bool:
    try:
        require_replicated(connections[alias])
    except OutcomeUnknown:
        return False
    return True


def _send_batch(confirmed: ConfirmedTasks, rows: Sequence[StagedTask]) -> Attempts:
    attempts: Attempts = {}
    read: dict[StagedTask, Message] = {}
    held: dict[StagedTask, HeldMessage] = {}
    by_broker: dict[object, dict[StagedTask, Message]] = defaultdict(dict)
    for row in rows:
        try:
            message = read_message(row)
            if isinstance(message, UnbuiltMessage):
                message = build_and_save_message(confirmed.alias, row, message)
        except Exception as error:  # noqa: BLE001 - a deployment may bring the task, or the key to decrypt it
            attempts[row] = error
        else:
            if isinstance(message, HeldMessage):
                held[row] = message
            else:
                by_broker[message.broker][row] = message
                read[row] = message
    for broker, messages in by_broker.items():
        if broker is None:
            attempts |= {row: try_to_send(message, {}) for row, message in messages.items()}
        else:
            attempts.update(zip(messages, send_within(BATCH_SECONDS, [*messages.values()]), strict=False))
    _note(confirmed, attempts, read)
    confirmed.record()  # The held tasks may take long.
    return attempts | _send_held(confirmed, held)


def _send_held(confirmed: ConfirmedTasks, messages: dict[StagedTask, HeldMessage]) -> Attempts:
    """Send one at a time, so that a crash leaves only one in doubt."""
    attempts: Attempts = {}
    unreachable = set()
    deadline = time.monotonic() + BATCH_SECONDS
    for row, message in messages.items():
        if message.broker not in unreachable:
            attempts[row] = send_once(confirmed, row, message, BATCH_SECONDS)
            if isinstance(attempts[row], BrokerUnreachable):
                unreachable.add(message.broker)
        if time.monotonic() > deadline:
            break
    return attempts


def _note(confirmed: ConfirmedTasks, attempts: Attempts, messages: dict[StagedTask, Message]) -> None:
    for row, error in attempts.items():
        if error is None:
            confirmed.add(row, messages[row].resending)
        else:
            _keep(confirmed.alias, row, error)


def _keep(alias: str, row: StagedTask, error: Exception) -> None:
    if isinstance(error, MissingSecret) and row.kind in (CELERY_HELD, CELERY_TAKEN):
        # A SECRET_KEY that was replaced does not come back by itself.
        logger.error("The task %s (%s) cannot be sent: %s.", row.name, row.pk, error)
        sent_tasks.give_up(sent_tasks.select(alias, row.pk), "The secret that has encrypted it is missing.")
        return
    reason = describe_failure(error)
    logger.warning("The task %s (%s) was not sent, and is kept: %s", row.name, row.pk, reason)
    staged_tasks.postpone(alias, row, reason)
