"""Store a task in the open transaction, and send it after the COMMIT."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any
from uuid import uuid4

from django.db import connections
from django.db.transaction import TransactionManagementError

from ..claims.claim import current_claim, find_current_claim
from ..conf import current
from ..failpoints import hit_failpoint
from ..internals.django import db
from ..models import StagedTask
from ..storage.packets import require_room_in_packet
from ..storage.tenants import pack_schemas
from . import staged_tasks
from .commit_hooks import TaskHook, find_sender
from .queues import pack
from .sending import send_committed
from .stored_messages import encode_message


def stage(task: Any, /, *args: Any, **kwargs: Any) -> str:
    """Send a task at least once after the transaction on the record's database commits. A rollback drops the task.

    :param task: a task of Celery or its signature, or a task of ``django.tasks``. It gets the other arguments.
    :returns: the id that all deliveries share. A task with a parameter ``staged_id`` gets it there.
    :raises TypeError: the task or its arguments cannot be sent.
    :raises TransactionManagementError: the task would not share the transaction of its effect.
    """
    alias, staged_id = _choose_database(), uuid4()
    kind, name, packed = pack(task, args, kwargs, str(staged_id))
    message = encode_message(pack_schemas(), packed, staged_id)
    require_room_in_packet(connections[alias], message, f"The task {name}")
    row = StagedTask(id=staged_id, kind=kind, name=name, message=message)
    staged_tasks.add(alias, row)
    _StagedTaskHook(find_sender(connections[alias]), row).register(connections[alias])
    return str(staged_id)


def _choose_database() -> str:
    claim = find_current_claim()
    if claim is None:  # A key may be optional.
        aliases: tuple[str, ...] = current().DATABASES
        begun = [each.alias for each in connections.all(initialized_only=True) if db.find_blocks(each)]
        if begun and set(begun).isdisjoint(aliases):
            raise TransactionManagementError(
                f"stage() is called in a transaction on {begun[0]!r}, whose rollback would not remove the task. Add "
                "that database to IDEMPOTENCY['DATABASES']."
            )
        return next((alias for alias in aliases if alias in begun), aliases[0])
    if not db.find_blocks(connections[claim.store.alias]):
        raise TransactionManagementError(
            "stage() is called outside the transaction of the key, so a retry could stage the task again, or not at "
            "all. Call it in a function that op.phase() or op.finish() runs, and not in a hook of on_commit."
        )
    return claim.store.alias


@dataclass(eq=False)
class _StagedTaskHook(TaskHook):
    row: StagedTask

    def _send(self) -> None:
        hit_failpoint("before_hooks")
        outer = current_claim.set(None)  # An eager task must not run under the key of its sender.
        try:
            send_committed(self.sender, self.row)
        finally:
            current_claim.reset(outer)
