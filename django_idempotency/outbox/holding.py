"""Decide whether a call of Celery's ``send_task()`` under a claim goes out at once, or waits for the COMMIT.

A message is *held* if the transaction of a key is open, in a view, a ``@once`` function or a phase, and something has
been written in it. From an event loop or another thread, it is held even before any write. This covers signatures,
canvases and both task protocols. The call returns its ``AsyncResult`` as usual.

- A rollback drops it, also that of the project's own ``atomic()`` block. One from an ``except`` block goes out after
  the COMMIT or the rollback, unless the process dies first, or a ``@once`` function has joined a transaction without a
  key that is rolled back after the function has returned.
- It goes out at once in a hook of ``on_commit``, between phases, from ``self.retry()`` and ``self.replace()``, and with
  a ``connection`` or ``producer`` for another broker. With ``task_always_eager`` or in a ``TestCase``, nothing is held.
- ``get()`` and ``join()`` send the messages that their result needs, and no others. So does polling, which is reading a
  task's state three times or more over at least 50 milliseconds.
- It is built at the call, so routers and publishing signals run there, and ``countdown`` and ``expires`` count from
  there. A chord or a group also uses its result backend there, and fails if that is down.
- ``resend_after`` and the parameter ``staged_id`` work only with ``stage()``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from functools import cache, partial
from typing import Any

from django.db import connections

from ..claims.claim import Claim, find_current_claim, note_effect
from ..core.contexts import contextmanager
from ..internals.django import db
from ..internals.django.querysets import is_caught_by_orm
from ..transactions.blocks import Block
from ..transactions.held_work import held_work
from .held_tasks import HeldTask, HeldTasks

_is_sent_at_once: ContextVar[bool] = ContextVar("django_idempotency_is_sent_at_once", default=False)


@contextmanager
def send_at_once() -> Iterator[None]:
    """In this ``with`` block, Celery sends its messages at once, and does not wait for the COMMIT of the key.

    Such a task does not see the rows that are not committed yet, and a rollback does not take it back.
    """
    token = _is_sent_at_once.set(True)
    try:
        yield
    finally:
        _is_sent_at_once.reset(token)


def send_or_hold(
    send_task: Callable[..., Any], app: Any, name: str, args: tuple[Any, ...], options: dict[str, Any]
) -> Any:
    """Act as ``send_task(app, name, *args, **options)``."""
    from .queues import celery_held  # Celery is optional, and send_at_once() works without it.

    send = partial(send_task, app, name, *args)
    if celery_held.is_being_staged(options):
        return send(**options)
    claims = [claim for claim in _find_claims() if _is_in_transaction(claim)]
    if not claims or _is_sent_at_once.get() or not celery_held.may_hold(app, options) or not _must_wait(claims):
        result = send(**options)
        note_effect()
        return result

    result, call = celery_held.capture(app, send, name, args[0] if args else options.get("args"), options)
    if call is not None:
        _watch_results()
        survives = _is_in_except_block(claims[0])
        _find_held_tasks(claims).add(call, survives_rollback=survives)
        if survives:
            note_effect()
    return result


def _find_claims() -> Iterator[Claim]:
    """Yield the current claim, and then those of its callers."""
    claim = find_current_claim()
    while claim is not None:
        yield claim
        claim = claim.outer


def _block_of(claim: Claim) -> Block | None:
    return getattr(claim, "block", None)  # An operation has none before its first phase.


def _is_in_transaction(claim: Claim) -> bool:
    """Return ``False`` in a hook of ``on_commit``, between phases, and in a ``TestCase``, which never commits."""
    block = _block_of(claim)
    if block is None:
        return False
    open_blocks = db.find_blocks(block.connection)
    return block.atomic in open_blocks and len(open_blocks) == db.count_blocks(block.connection)


def _must_wait(claims: list[Claim]) -> bool:
    """Return whether one of the transactions may have uncommitted writes, or cannot commit."""
    for claim in claims:
        connection = claim.connection
        if connections[connection.alias] is not connection:
            return True  # An event loop or another thread is calling. It cannot ask what has been written.
        if db.cannot_commit(connection) or (claim.writes is not None and claim.writes.are_uncommitted()):
            return True
    return False


def _is_in_except_block(claim: Claim) -> bool:
    """Return whether the task is started in an ``except`` block, and so must be sent even after a rollback.

    A block around the whole function or phase does not count: if that fails, its retry starts the task again.
    """
    error = sys.exc_info()[1]
    while error is not None and is_caught_by_orm(error):
        error = error.__context__
    around = (claim.handled_by_caller, getattr(claim, "handled_before_phase", None))
    return error is not None and all(error is not each for each in around)


def _find_held_tasks(claims: list[Claim]) -> HeldTasks:
    """Return the held tasks of the outermost claim on the connection of the innermost one, ``claims[0]``.

    A function under ``@once`` may have joined the transaction of a view, which then commits its tasks.
    """
    owner = [claim for claim in claims if claim.connection is claims[0].connection][-1]
    held = held_work.get(owner.transactions)
    if not isinstance(held, HeldTasks):
        held = held_work[owner.transactions] = HeldTasks(owner)
        owner.after_end.insert(0, held.settle)  # First, so that no other callback can keep it from running.
    return held


@cache
def _watch_results() -> None:
    from ..internals.celery_calls import watch_results

    watch_results(_send_awaited, _send_polled)


def _send_awaited(task_ids: set[str]) -> None:
    for task in _find_held(task_ids):
        _send_early(task)


def _send_polled(task_ids: set[str]) -> None:
    for task in _find_held(task_ids):
        if task.note_look():
            _send_early(task)


def _send_early(task: HeldTask) -> None:
    """The view would wait for the task, and the task for the end of the view."""
    try:
        task.send_now()
    finally:
        if task.has_left:
            note_effect()


def _find_held(task_ids: set[str]) -> list[HeldTask]:
    holders = (held_work.get(claim.transactions) for claim in _find_claims())
    return [task for held in holders if isinstance(held, HeldTasks) for task in held.find(task_ids)]
