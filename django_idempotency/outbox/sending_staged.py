"""Send the tasks of ``stage()`` after their COMMIT, and in a sweep all tasks that are left.

A task is a row of ``StagedTask``, which is read as one of three kinds of message:

- A ``Message`` comes from ``stage()``, and is sent until its queue confirms it, so it may arrive twice. Its ``broker``
  is None if it needs none, like an eager task of Celery. The current thread then sends it, without a time limit.
- An ``UnbuiltMessage`` has only the arguments of a staged Celery task. Its class overrides ``apply_async()``, say to
  take a lock, so that method could not run before the COMMIT. It is called now, and builds a ``Message``.
- A ``DeferredMessage`` may not be safe to send twice, so it goes through ``send_once``.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from django.db import connections

from ..internals.asgiref import call_with_daemon_loop
from ..models import StagedTask
from . import staged_tasks
from .dispatching import BATCH_SECONDS, Dispatcher, keep, leaving_to_sweep
from .errors import BrokerUnreachable
from .queues.base import DeferredMessage, Message, UnbuiltMessage
from .sending_deferred import send_once
from .stored_messages import build_and_save_message, read_message
from .threads import is_hanging, send_within, try_to_send

Attempts = dict[StagedTask, Exception | None]
"""The error of each task that was tried, or None if it was sent."""


def send_committed(dispatcher: Dispatcher, row: StagedTask) -> None:
    """Try to send a staged task. The only error that this raises is an eager task's, with ``task_eager_propagates``."""
    alias, propagated = dispatcher.alias, None
    with leaving_to_sweep(row):
        if not dispatcher.is_replicated():
            return
        stored = read_message(row)
        message = _take_and_build(alias, row, stored) if isinstance(stored, UnbuiltMessage) else stored
        if not isinstance(message, Message) or not dispatcher.may_try(message.broker):
            return
        # An open transaction means that a TestCase is running the on_commit hooks. Send in this thread then, because
        # the test would not roll back what another thread writes.
        if message.broker is None or connections[alias].in_atomic_block:
            error = try_to_send(message, {})
            propagated = error if message.propagates else None
        else:
            [error] = send_within(dispatcher.patience(message.broker), [message])
            dispatcher.note(message.broker, error)
        _note(dispatcher, {row: error}, {row: message})
        if not message.is_harmless_twice:  # A crash among the following tasks must not repeat this one.
            dispatcher.record()
    if propagated is not None:
        raise propagated


def _take_and_build(alias: str, row: StagedTask, unbuilt: UnbuiltMessage) -> Message | None:
    """Return the message of a call that this thread has staged, or None if it is left to a sweeper."""
    # Take the row first, so that no sweeper calls apply_async() too. A task class that drops duplicate calls would
    # publish nothing for the sweeper, which would then delete the row as sent.
    if not staged_tasks.take_own(alias, row):
        return None
    try:
        message = build_and_save_message(alias, row, unbuilt)
    except Exception as error:  # noqa: BLE001 - recorded with the task
        keep(alias, row, error)
        return None
    staged_tasks.leave_to_sender(alias, row)
    return message


def send_due(alias: str, *, should_stop: Callable[[], bool] = lambda: False) -> Counter[str]:
    """Send the due tasks of a database, and count ``tasks_sent`` and ``tasks_kept``. Many sweepers may run at once."""
    counted: Counter[str] = Counter()
    if not staged_tasks.has_any(alias):
        return counted
    unreachable: set[str] = set()
    while rows := staged_tasks.take_due(alias, without=unreachable):
        dispatcher = Dispatcher(alias, has_client=False)
        if not dispatcher.is_replicated():
            staged_tasks.give_back(alias, rows)
            counted["tasks_kept"] += len(rows)
            break
        try:
            attempts = _send_batch(dispatcher, rows)
        finally:
            dispatcher.record()
        # While a task of ImmediateBackend still runs, the later rows of its request stay hidden. Other requests go on.
        rows = [row for row in rows if not is_hanging(row.record_id)]
        staged_tasks.give_back(alias, [row for row in rows if row not in attempts])
        counted.update("tasks_sent" if error is None else "tasks_kept" for error in attempts.values())
        unreachable |= {row.name for row in rows if isinstance(attempts.get(row), BrokerUnreachable)}
        unreachable |= dispatcher.passed_over  # Skip these too, or they could overtake the task that has failed.
        if should_stop():
            break
    return counted


def _send_batch(dispatcher: Dispatcher, rows: Sequence[StagedTask]) -> Attempts:
    attempts: Attempts = {}
    read: dict[StagedTask, Message] = {}
    deferred: dict[StagedTask, DeferredMessage] = {}
    by_broker: dict[object, dict[StagedTask, Message]] = defaultdict(dict)
    for row in rows:
        try:
            message = read_message(row)
            if isinstance(message, UnbuiltMessage):
                message = build_and_save_message(dispatcher.alias, row, message)
        except Exception as error:  # noqa: BLE001 - a deployment may bring the task, or the key to decrypt it
            attempts[row] = error
        else:
            if isinstance(message, DeferredMessage):
                if message.broker is None:  # An immediate task may hang like a broker, so track it by its record's id.
                    message = replace(message, broker=row.record_id, send=partial(call_with_daemon_loop, message.send))
                deferred[row] = message
            else:
                by_broker[message.broker][row] = message
                read[row] = message
    for broker, messages in by_broker.items():
        if broker is None:
            attempts |= {row: try_to_send(message, {}) for row, message in messages.items()}
        else:
            attempts.update(zip(messages, send_within(BATCH_SECONDS, [*messages.values()]), strict=False))
    _note(dispatcher, attempts, read)
    dispatcher.record()  # Update the rows of the staged tasks now, because the deferred tasks may take long.
    return attempts | _send_deferred(dispatcher, deferred)


def _send_deferred(dispatcher: Dispatcher, messages: dict[StagedTask, DeferredMessage]) -> Attempts:
    attempts: Attempts = {}
    deadline = time.monotonic() + BATCH_SECONDS
    for row, message in messages.items():
        if dispatcher.may_try(message.broker):
            attempts[row] = send_once(dispatcher, row, message)
        else:
            dispatcher.passed_over.add(row.name)
        if time.monotonic() > deadline:
            break
    return attempts


def _note(dispatcher: Dispatcher, attempts: Attempts, messages: dict[StagedTask, Message]) -> None:
    for row, error in attempts.items():
        if error is None:
            dispatcher.confirm(row, messages[row].resending)
        else:
            keep(dispatcher.alias, row, error)
