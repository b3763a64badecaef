"""Deferred jobs of django-rq. A sweeper finds only the queues of ``RQ_QUEUES``, so others send at once.

A view may read, change or cancel its job. So Redis gets a *draft* at the call: the hash of the job, which is in no
queue and expires. A job whose id the project has chosen gets none, because after a rollback, the retry could take the
draft for a job that is queued. If the view touches a job that has no draft, the job is sent.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from functools import partial
from importlib import import_module
from typing import Any

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS
from redis import RedisError
from rq import Queue
from rq.exceptions import NoSuchJobError

from ...claims.claim import find_current_claim
from ...internals import rq
from .. import deferring
from . import common
from .base import DeferredMessage

_DRAFT_LIFETIME = timedelta(days=1)
"""A job that waits longer for its sweep is restored from its row, without what the view has changed after the call."""


def enqueue_call(original: Callable[..., Any], queue: Any, *args: Any, **kwargs: Any) -> Any:
    """In a transaction, django-rq returns None and waits for the COMMIT. That of a key must not count."""
    if rq.waits_for_commit(queue) and _is_only_in_transaction_of_key(find_current_claim()):
        return queue.original_enqueue_call(*args, **kwargs)
    return original(queue, *args, **kwargs)


def _is_only_in_transaction_of_key(claim: Any) -> bool:
    if claim.store.alias != DEFAULT_DB_ALIAS or not deferring.is_in_transaction(claim):
        return False
    if claim.block.has_inner() or claim.transactions.is_request_atomic(DEFAULT_DB_ALIAS):
        return False
    return claim.block.outermost or claim.outer is not None


def enqueue_job(original: Callable[..., Any], queue: Any, job: Any, *args: Any, **options: Any) -> Any:
    options |= zip(("pipeline", "at_front", "unique"), args, strict=False)
    if not queue.is_async:
        return original(queue, job, **options)
    if not _must_defer(queue, options) or _is_duplicate(job, options):
        return common.send_now(partial(original, queue, job, **options))
    job.enqueued_at = datetime.now(timezone.utc)
    return _defer(queue, job, None, options)


def schedule_job(original: Callable[..., Any], queue: Any, job: Any, datetime: Any, *args: Any, **options: Any) -> Any:
    options |= zip(("pipeline", "unique"), args, strict=False)
    if not _must_defer(queue, options) or _is_duplicate(job, options):
        return common.send_now(partial(original, queue, job, datetime, **options))
    return _defer(queue, job, datetime.timestamp(), options)


def enqueue_many(original: Callable[..., Any], queue: Any, job_datas: Any, *args: Any, **options: Any) -> Any:
    options |= zip(("pipeline", "group_id"), args, strict=False)
    if not queue.is_async:
        return original(queue, job_datas, **options)
    if options.get("group_id") or not _must_defer(queue, options):
        return common.send_now(partial(original, queue, job_datas, **options))
    return [Queue.enqueue_call(queue, **data._asdict()) for data in job_datas]


def _must_defer(queue: Any, options: dict[str, Any]) -> bool:
    if options.get("pipeline") is not None:  # Its owner decides whether it is executed.
        return False
    if queue.name not in getattr(settings, "RQ_QUEUES", ()) or not deferring.must_defer():
        return False
    return _describe(queue) == _describe(import_module("django_rq").get_queue(queue.name))


def _describe(queue: Any) -> list[Any]:
    address = queue.connection.get_connection_kwargs()
    return [queue.serializer, *map(address.get, ("host", "port", "path", "db"))]


def _is_duplicate(job: Any, options: dict[str, Any]) -> bool:
    return bool(options.get("unique") and job.connection.exists(job.key))


def _defer(queue: Any, job: Any, due: float | None, options: dict[str, Any]) -> Any:
    has_draft = not rq.has_id(job)
    if has_draft:
        with suppress(RedisError), job.connection.pipeline() as pipeline:
            job.save(pipeline=pipeline)
            pipeline.expire(job.key, _DRAFT_LIFETIME).execute()
    encode = job.connection.get_encoder().encode
    fields = {field: encode(value) for field, value in job.to_dict().items()}
    stored = {"name": queue.name, "job_id": job.id, "fields": fields, "has_draft": has_draft}
    common.defer("rq", job.func_name, [job.id], **stored, due=due, options=options)
    return job


def read(
    *, name: str, job_id: str, fields: dict[str, bytes], has_draft: bool, due: float | None, options: dict[str, Any]
) -> DeferredMessage:
    queue = import_module("django_rq").get_queue(name, is_async=True)
    job = queue.job_class(job_id, connection=queue.connection, serializer=queue.serializer)
    job.restore(fields)

    def publish() -> None:
        if has_draft:
            queue.connection.persist(job.key)
            with suppress(NoSuchJobError):
                job.refresh()
        if job.get_status(refresh=False) == "canceled" or _is_duplicate(job, options):
            return
        if due is None:
            queue.enqueue_job(job, **options)
        else:
            queue.schedule_job(job, datetime.fromtimestamp(due, timezone.utc), **options)

    return common.build_message(("rq", name), job_id, queue.connection.ping, publish)


def look(original: Callable[..., Any], job: Any, *args: Any, **kwargs: Any) -> Any:
    if not job.connection.exists(job.key):
        deferring.send_awaited(rq.find_needed_ids(job))
    result = original(job, *args, **kwargs)
    deferring.send_polled(rq.find_needed_ids(job))  # Only now does a job that is fetched know its dependencies.
    return result


def wait(original: Callable[..., Any], job: Any, timeout: int = 0) -> Any:
    if timeout:
        deferring.send_awaited(rq.find_needed_ids(job))
    return look(original, job, timeout)


def delete(original: Callable[..., Any], job: Any, *args: Any, **kwargs: Any) -> Any:
    deferring.send_awaited({job.id})  # Otherwise, its row would bring it back.
    return original(job, *args, **kwargs)
