"""Let Celery build the message of a task now, and publish it later.

So routers and receivers of signals run in the request, whose trace, user or tenant they may attach.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from typing import Any
from weakref import WeakKeyDictionary

from celery import Celery, Task
from kombu import serialization

from ...internals import celery
from ..errors import Unroutable

Publication = dict[str, Any]
"""The arguments of kombu's ``Producer.publish()`` as plain values, and the time ``captured_at``."""

COPY_HEADER = "idempotency_copy"
"""Marks a message that a sweep has sent again. Its value is the ``expected_at`` of the task's row at that time. If the
row has another value now, a worker has reported on the task since, and the copy is dropped."""

KEPT_HEADER = "idempotency_kept"
"""Tells the worker that the task's row stays until the task is done. Its value is ``{task id: captured_at}``.

A worker drops an old message whose row is gone. With 0 in place of the time, it runs the message all the same.
"""

_SHORT_QUEUE = 10

_declared: WeakKeyDictionary[Any, deque[Any]] = WeakKeyDictionary()
"""The latest queues that each producer has declared. kombu knows them too, but asking it is slower than publishing."""


def may_capture_before_commit(task: Task) -> bool:
    """Return ``False`` if an override of ``apply_async()`` might lock or send by itself, which no rollback undoes."""
    methods = _find_senders(task)
    if any(hasattr(each, "assert_called") for each in methods):  # A test's mock expects the call after the COMMIT.
        return False
    return bool(getattr(task, "build_before_commit", _are_of_celery(methods)))


def _find_senders(task: Task) -> tuple[object, object]:
    """Return the ``apply_async()`` and the ``send_task()`` through which a call of the task passes."""
    apply_async = task.apply_async
    if apply_async == getattr(task, "send_or_keep_back", None):  # IdempotentTask passes the call on to its class.
        apply_async = task.__class__.apply_async  # The task may be a proxy.
    return apply_async, task.app.send_task


def _are_of_celery(methods: Iterable[object]) -> bool:
    # The wrappers of tracing packages keep the module of what they wrap.
    return all(getattr(each, "__module__", "").startswith("celery.") for each in methods)


def capture(
    task: Task,
    args: Sequence[object],
    kwargs: dict[str, Any],
    options: dict[str, Any],
    *,
    apply_async: Callable[..., object] | None = None,
) -> list[Publication]:
    """Return what ``apply_async()`` would publish: the task, and the event ``task-sent`` if that is enabled."""
    # An override may open the connection of its producer, so it must not get the one that Celery's pool clones.
    is_plain = _are_of_celery(_find_senders(task))
    broker = celery.describe_broker(task.app) if is_plain else task.app.connection_for_write()
    recorder = celery.RecordingProducer(task, broker)
    recorder.record(apply_async or task.apply_async, args, kwargs, options)
    return [serialize(task.app, each) for each in recorder.published]


def serialize(app: Celery, arguments: dict[str, Any]) -> Publication:
    stored = {name: value for name, value in arguments.items() if name not in ("retry", "retry_policy")}
    encoded = serialization.dumps(stored["body"], stored.pop("serializer"))  # type: ignore[no-untyped-call]
    stored["content_type"], stored["content_encoding"], stored["body"] = encoded
    if hasattr(exchange := stored["exchange"], "name"):
        stored["exchange"] = exchange.name
    stored["declare"] = [celery.describe_entity(each) for each in stored["declare"] or ()]
    stored["mandatory"] = stored.get("mandatory") or celery.needs_queue(app, stored["exchange"], stored["routing_key"])
    return stored | {"captured_at": time.time()}  # Celery has computed "eta" and "expires" by this clock too.


def publish(producer: Any, publication: Publication, timeout: float) -> None:
    """Return when the broker has confirmed the message."""
    producer.publish(**prepare(producer, publication, timeout))


def prepare(producer: Any, publication: Publication, timeout: float) -> dict[str, Any]:
    """Declare the queue of a message, and return the arguments of ``Producer.publish()``."""
    arguments: dict[str, Any] = {**publication, "headers": dict(publication["headers"]), "confirm_timeout": timeout}
    # The broker counts these two durations from the arrival of the message.
    age = max(0.0, time.time() - arguments.pop("captured_at"))
    if arguments.get("expiration") is not None:
        arguments["expiration"] = max(0.0, arguments["expiration"] - age)
    arguments["routing_key"] = celery.shorten_delay(arguments["exchange"], arguments["routing_key"], age)

    declared = _declared.setdefault(producer, deque(maxlen=20))
    for described in arguments.pop("declare"):
        if described not in declared:
            entity = celery.restore_entity(described)
            producer.maybe_declare(entity)
            if entity.can_cache_declaration:
                declared.append(described)
    if arguments["mandatory"] and celery.redis_would_drop(producer, arguments["exchange"], arguments["routing_key"]):
        raise Unroutable
    return arguments


def mark_as_kept(publication: Publication, staged_id: str) -> Publication:
    return publication | {"headers": {**publication["headers"], KEPT_HEADER: {staged_id: publication["captured_at"]}}}


def mark_as_copy(publication: Publication, expected_at: str) -> Publication:
    return publication | {"headers": {**publication["headers"], COPY_HEADER: expected_at}}


def detach_from_row(headers: dict[str, Any]) -> dict[str, Any]:
    """Return headers for a message that a running task sends. It must run even after that task's row is deleted."""
    detached = {name: value for name, value in headers.items() if name != COPY_HEADER}
    if KEPT_HEADER in detached:
        detached[KEPT_HEADER] = dict.fromkeys(detached[KEPT_HEADER], 0)
    return detached


def find_countdown(eta: datetime | str | None) -> float:
    """Return the seconds until a worker may run a task."""
    if not eta:
        return 0.0
    return max(0.0, celery.read_eta(eta).timestamp() - time.time())


def is_queue_short(producer: Any, publication: Publication) -> bool:
    """Return whether the message's queue is nearly empty, or ``False`` if the message names no queue."""
    for entity in publication["declare"]:
        if entity["entity"] == "queue":
            queue = celery.restore_entity(entity).bind(producer.channel)
            return bool(queue.queue_declare(passive=bool(queue.no_declare)).message_count < _SHORT_QUEUE)
    return False


def raise_unroutable(*_: object) -> None:
    """Fail when RabbitMQ returns a message that has reached no queue. It would go on to confirm that message too."""
    raise Unroutable
