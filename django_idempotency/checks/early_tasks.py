"""Warn of Celery tasks that a protected view or function queues before its COMMIT."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import cache, partial

from celery.signals import before_task_publish
from django.db import DEFAULT_DB_ALIAS, connections

from ..claims.claim import find_current_claim
from ..core.scope import endpoint_of
from ..internals.django.db import within_test_case

logger = logging.getLogger("django_idempotency")


def warn_if_early(sender: str, headers: Mapping[str, object] | None = None, **_: object) -> None:
    """Log a warning if the transaction of a claim is open. Celery sends no signal for an eager task."""
    claim = find_current_claim()
    if claim is None or (headers or {}).get("retries"):
        return  # self.retry() in a function under @once is meant for writes that are rolled back.
    connection = connections[claim.store.alias]
    if connection.in_atomic_block and not within_test_case(connection):
        # Not now: a log handler may queue a task too, and would wait for the connection that this one has taken.
        claim.after_end.append(partial(_warn, sender, endpoint_of(claim.row.scope), connection.alias))


before_task_publish.connect(warn_if_early)


@cache
def _warn(task: str, endpoint: str, alias: str) -> None:
    """Log this once in each process, not with each request."""
    advice = "Call delay_on_commit() instead of delay()"
    if alias != DEFAULT_DB_ALIAS:  # the only one that delay_on_commit() waits for
        advice = f"Call delay() in a hook of transaction.on_commit(..., using={alias!r})"
    logger.warning(
        "The task %s is queued before the COMMIT of %s. A worker may run it too early, or for writes that are rolled "
        "back. %s.",
        task,
        endpoint,
        advice,
    )
