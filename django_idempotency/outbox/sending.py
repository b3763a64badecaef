"""Send staged tasks: each one after its COMMIT, and in a sweep those that are left."""

from __future__ import annotations

import logging
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from django.db import connections

from ..core.errors import OutcomeUnknown
from ..encryption import decrypt
from ..failpoints import hit_failpoint
from ..models import StagedTask
from ..storage import staged_tasks
from ..storage.errors import error_class
from ..storage.standbys import require_replicated
from .queues import BrokerUnreachable, Message, unpack
from .tenants import send_in_schemas
from .threads import send_within, try_to_send

logger = logging.getLogger("django_idempotency")

_BATCH_SECONDS = 10.0

_AVOID_SECONDS = 10.0
_avoided_until: dict[object, float] = {}
"""Requests leave an unreachable broker to the sweep for a while. If each waited, they would take all workers."""

Attempts = dict[StagedTask, Exception | None]


@dataclass
class Patience:
    """How much longer the tasks of one COMMIT may hold the response."""

    seconds: float = 1.0
    is_replicated: bool | None = None
    """None until the first task has waited for the standby."""


def send_committed(alias: str, row: StagedTask, patience: Patience) -> None:
    """Try to send a task. This raises nothing, because its effect is committed."""
    try:
        if patience.is_replicated is None:
            patience.is_replicated = _is_replicated(alias)
        if not patience.is_replicated:
            return
        message, began = _read(row), time.monotonic()
        # Only a TestCase runs hooks inside a transaction. What another thread wrote would outlast the test.
        if message.broker is None or connections[alias].in_atomic_block:
            _record(alias, {row: try_to_send(message, {})})
        elif patience.seconds > 0 and began >= _avoided_until.get(message.broker, 0):
            # The last of many tasks needs some time too, or a sound broker would be taken for unreachable.
            [error] = send_within(max(patience.seconds, 0.2), [message])
            if isinstance(error, BrokerUnreachable):
                _avoided_until[message.broker] = time.monotonic() + _AVOID_SECONDS
            _record(alias, {row: error})
            patience.seconds -= time.monotonic() - began
    except Exception as failure:  # noqa: BLE001
        logger.warning("The task %s (%s) is left to the sweep: %s", row.name, row.pk, error_class(failure))


def send_due(alias: str, *, should_stop: Callable[[], bool] = lambda: False) -> Counter[str]:
    """Send what is left on a database, and count ``tasks_sent`` and ``tasks_kept``. Any number may run at once.

    :param should_stop: asked after each batch.
    """
    counted: Counter[str] = Counter()
    unreachable: set[str] = set()
    if not staged_tasks.has_any(alias):
        return counted
    while rows := staged_tasks.take_due(alias, without=unreachable):
        if not _is_replicated(alias):
            staged_tasks.give_back(alias, rows)
            counted["tasks_kept"] += len(rows)
            break
        attempts = _send_batch(rows)
        _record(alias, attempts)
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


def _send_batch(rows: Sequence[StagedTask]) -> Attempts:
    attempts: Attempts = {}
    by_broker: dict[object, dict[StagedTask, Message]] = defaultdict(dict)
    for row in rows:
        try:
            message = _read(row)
        except Exception as error:  # noqa: BLE001 - a deployment may bring the task, or the key to decrypt it
            attempts[row] = error
        else:
            by_broker[message.broker][row] = message
    for broker, messages in by_broker.items():
        if broker is None:
            attempts |= {row: try_to_send(message, {}) for row, message in messages.items()}
        else:
            attempts.update(zip(messages, send_within(_BATCH_SECONDS, [*messages.values()]), strict=False))
    return attempts


def _read(row: StagedTask) -> Message:
    staged_id = str(row.pk)
    schemas, _, call = decrypt(bytes(row.message), bound_to=staged_id).partition(b"\n")
    message = unpack(row.kind, row.name, call, staged_id)
    return Message(partial(send_in_schemas, schemas, message.send), message.broker)


def _record(alias: str, attempts: Attempts) -> None:
    if confirmed := [row for row, error in attempts.items() if error is None]:
        hit_failpoint("after_sent")
        staged_tasks.delete(alias, confirmed)
    for row, error in attempts.items():
        if error is not None:
            reason = type(error).__name__  # Its text may quote arguments, or the password of the broker.
            reason += f" ({error_class(error)})" if error.__cause__ else ""
            logger.warning("The task %s (%s) was not sent, and is kept: %s", row.name, row.pk, reason)
            staged_tasks.postpone(alias, row, reason)
