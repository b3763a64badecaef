"""The Celery messages that wait for one COMMIT, because ``delay()`` was called after a write under a claim.

Each is a hook of ``on_commit``, so that Django drops it with a savepoint that is rolled back. Their rows are written
together, just before the COMMIT: the call may come from an event loop, or in a transaction that is broken.

A message has a row, and not only a hook in memory, because the client would otherwise get its 201 while the broker is
down, and the task would be lost. Each is marked by itself before it is sent, so that a crash leaves only one in doubt.
"""

from __future__ import annotations

import logging
import sys
from dataclasses import dataclass, field
from time import monotonic
from typing import TYPE_CHECKING
from uuid import uuid4

from django.db import Error as DatabaseFailure, IntegrityError, connections

from ..claims.claim import Claim
from ..claims.transactional import TransactionalClaim
from ..core.errors import OutcomeUnknown, StoreUnavailable
from ..failpoints import hit_failpoint
from ..internals.django import db
from ..models import StagedTask
from ..transactions.connecting import repeat_if_broken
from ..transactions.errors import error_class
from ..transactions.held_work import held_work
from . import staged_tasks
from .commit_hooks import TaskHook, find_sender
from .errors import MayBeSent
from .queues import CELERY_HELD, CELERY_TAKEN
from .sending import BATCH_SECONDS, send_committed
from .sending_once import send_unstored
from .stored_messages import encode_held_message

if TYPE_CHECKING:
    from .queues.celery_held import HeldCall

logger = logging.getLogger("django_idempotency")

_POLLING_LOOKS, _POLLING_SECONDS = 3, 0.05
"""A view that reads the state of a task this often, and for this long, is waiting for it, so it must be sent now."""


@dataclass(eq=False)
class HeldTask(TaskHook):
    """A message, and the hook that sends it."""

    call: HeldCall
    survives_rollback: bool
    """True if ``delay()`` was called in an ``except`` block, as for an alert. It is then sent even after a rollback."""
    row: StagedTask | None = None
    """None until it is written."""
    has_left: bool = False
    """Whether it is sent, or is now up to the outbox."""
    _looks: list[float] = field(default_factory=list)

    def _send(self) -> None:
        if self.has_left:
            return
        hit_failpoint("before_hooks")
        self.has_left = True
        row = self.row or self._store_alone()
        if row is not None:
            send_committed(self.sender, row, self.call.read())

    def build_row(self, kind: str = CELERY_HELD) -> StagedTask:
        # Not the id of the task, which need be neither a UUID nor unique.
        row_id = uuid4() if self.row is None else self.row.pk
        message = encode_held_message(self.call.packed, row_id)
        self.row = StagedTask(id=row_id, kind=kind, name=self.call.name, message=message)
        return self.row

    def _store_alone(self) -> StagedTask | None:
        """Commit the row of a task whose transaction has not. Without a database, send the task without a row."""
        alias, row = self.sender.alias, self.build_row()
        try:
            repeat_if_broken(connections[alias], lambda: staged_tasks.add(alias, row))
        except IntegrityError:
            pass  # Only the answer to the first attempt was lost.
        except DatabaseFailure as failure:
            if error := send_unstored(self.call.read(), BATCH_SECONDS):
                logger.error(  # noqa: TRY400 - a traceback would show the arguments of the task
                    "The task %s could be neither stored (%s) nor sent (%s).",
                    *(row.name, error_class(failure), error_class(error)),
                )
            return None
        return row

    def note_look(self) -> bool:
        """Note that the state of the task was read. Return whether somebody is polling."""
        self._looks.append(monotonic())
        return len(self._looks) >= _POLLING_LOOKS and self._looks[-1] - self._looks[0] >= _POLLING_SECONDS

    def send_now(self) -> None:
        """:raises Exception: the broker has not confirmed the message. If it surely lacks it, the task stays held."""
        if self.row is not None:
            if not connections[self.sender.alias].in_atomic_block:  # An earlier hook of on_commit is waiting.
                self.run()
            return
        error = send_unstored(self.call.read(), BATCH_SECONDS)
        self.has_left = error is None or isinstance(error, MayBeSent)
        if error is not None:
            raise self.call.as_error_of_celery(error) from error


class HeldTasks:
    def __init__(self, claim: Claim) -> None:
        self._claim = claim
        self._connection = claim.connection
        self._alias = claim.store.alias
        self._tasks: list[HeldTask] = []
        self._sender = find_sender(claim.connection)
        self._handled_at_commit: BaseException | None = None
        """The exception that was already being handled before the COMMIT, and so is no failure of the COMMIT."""

    def add(self, call: HeldCall, *, survives_rollback: bool) -> None:
        task = HeldTask(self._sender, call, survives_rollback)
        self._tasks.append(task)
        task.register(self._connection)

    def find(self, task_ids: set[str]) -> list[HeldTask]:
        """Return the messages without which these tasks would never run."""
        return [task for task in self._tasks if not task.has_left and not task_ids.isdisjoint(task.call.task_ids)]

    def drop(self, hooks: list[object]) -> None:
        """Let the messages among these hooks of ``on_commit`` end with a rollback, wherever they were sent."""
        self._tasks = [task for task in self._tasks if task not in hooks]

    def store(self) -> None:
        """Write the rows into the transaction that is about to commit."""
        if db.cannot_commit(self._connection):
            return
        self._handled_at_commit = sys.exc_info()[1]
        for task in self._find_dropped_survivors():
            task.register(self._connection)
        waiting = self._find_waiting()
        rows = [task.build_row() for task in self._tasks if task in waiting and not task.has_left and not task.row]
        try:
            staged_tasks.add(self._alias, *rows)
        except DatabaseFailure as error:
            logger.error(  # noqa: TRY400 - a traceback would show the arguments of the tasks
                "%s: its tasks could not be stored: %s. If the database is healthy, grant the rights on "
                "idempotency_staged_task.",
                *(self._claim.row.id, error_class(error)),
            )
            if not isinstance(self._claim, TransactionalClaim):
                raise  # The phase fails, as after any other write.
            self._claim.release()
            raise StoreUnavailable(error_class(error)) from None

    def settle(self, *, is_commit_in_doubt: bool = False) -> None:
        """Send what must survive a rollback. Call this when the transaction has ended, in whatever way."""
        held_work.pop(self._claim.transactions, None)
        error = sys.exc_info()[1]
        if error is not None and error is not self._handled_at_commit:
            is_commit_in_doubt |= isinstance(error, OutcomeUnknown) or not isinstance(error, Exception)
        survivors, self._tasks = self._find_dropped_survivors(), []
        for task in survivors:
            try:
                if task.row is not None and is_commit_in_doubt:
                    self._list_as_doubtful(task)
                else:
                    self._send_survivor(task)
            except Exception as failure:  # noqa: BLE001 - it must not replace the response, or the error of the view
                logger.error("The task %s may be lost: %s", task.call.name, error_class(failure))  # noqa: TRY400

    def _send_survivor(self, task: HeldTask) -> None:
        task.row = None  # It is rolled back.
        connection = connections[self._alias]
        if not connection.in_atomic_block:
            task.run()
            return
        # The transaction of the caller is still open, and the exception may roll it back too.
        error = send_unstored(task.call.read(), BATCH_SECONDS)
        if isinstance(error, MayBeSent):
            raise error
        if error is not None:
            staged_tasks.add(self._alias, task.build_row())
            task.register(connection)

    def _list_as_doubtful(self, task: HeldTask) -> None:
        """If the COMMIT has succeeded, a sweeper may have sent the task already."""
        if not StagedTask.objects.using(self._alias).filter(pk=task.build_row().pk).exists():
            staged_tasks.add(self._alias, task.build_row(CELERY_TAKEN))

    def _find_waiting(self) -> set[HeldTask]:
        return {hook for _, hook, _ in db.hooks_of(self._connection) if isinstance(hook, HeldTask)}

    def _find_dropped_survivors(self) -> list[HeldTask]:
        """Return the unsent tasks that must survive a rollback, and are no longer among the hooks of ``on_commit``."""
        waiting = self._find_waiting()
        return [task for task in self._tasks if task.survives_rollback and not task.has_left and task not in waiting]
