"""Pack and unpack held messages: those of a plain ``delay()`` or ``send_task()`` that waits for the COMMIT.

Unlike a staged task, one may name a task that only a worker has. It may also be part of a canvas, such as a chain,
whose later tasks are its *followers*.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import autodiscover_modules
from kombu.exceptions import OperationalError
from kombu.utils import json

from ...conf import current
from ...internals import celery_calls
from ...internals.celery import RecordingProducer
from .. import celery_brokers
from ..celery_messages import Publication, serialize
from ..errors import describe_failure
from .base import HeldMessage


@dataclass(frozen=True)
class HeldCall:
    app: Any
    name: str
    packed: bytes
    task_ids: frozenset[str]
    """Its own id, and those of the tasks that follow it in a canvas."""

    def read(self) -> HeldMessage:
        return _build_message(self.app, json.loads(self.packed))  # type: ignore[no-untyped-call]

    def as_error_of_celery(self, error: Exception) -> Exception:
        """Return what ``delay()`` raises if the broker fails."""
        return OperationalError(f"The task {self.name} could not be sent: {describe_failure(error)}")


def is_being_staged(options: dict[str, Any]) -> bool:
    return isinstance(options.get("producer"), RecordingProducer)


def may_hold(app: Any, options: dict[str, Any]) -> bool:
    # Task.retry() and Task.replace() end the task by an exception, whose rollback would drop a held message.
    if app.conf.task_always_eager or celery_calls.is_retry_or_replacement():
        return False
    # A sweeper reaches only the broker of the app, because a row has no password.
    producer = options.get("producer") or options.get("publisher")
    chosen = options.get("connection") or (producer and producer.connection)
    return not chosen or _name_broker(chosen) == _name_broker(app.connection_for_write())


def capture(
    app: Any, send_task: Callable[..., Any], name: str, args: Any, options: dict[str, Any]
) -> tuple[Any, HeldCall | None]:
    """Return what ``send_task(**options)`` returns, and what it would have published."""
    result, published = celery_calls.record_call(app, send_task, options)
    if not published:
        return result, None
    task = options.get("task_type") or (app.tasks.get(name) if app.finalized else None)
    followers = celery_calls.find_followers(name, args, options)
    content = {
        "task_id": str(result.id),
        "app": _name_app(app),
        "module": getattr(task, "__module__", None),
        # After a second delivery, a worker would send the followers again, which may be plain tasks.
        "repeat_until": 0 if followers else _find_last_repeat(task),
        "publications": [_drop_unstorable(serialize(app, each)) for each in published],
    }
    task_ids = frozenset([result.id, *celery_calls.find_task_ids(followers)])
    return result, HeldCall(app, name, json.dumps(content).encode(), task_ids)  # type: ignore[no-untyped-call]


def _find_last_repeat(task: Any) -> float:
    """Return the time until which a second delivery would find the record of the first, or 0."""
    run: Any = getattr(task, "run", None)
    # @once sets this if its key is a string template. A callable might make another key for the second delivery.
    if not getattr(run, "once_has_template", False):
        return 0
    return time.time() + current().resolve(run.once_policy).longest_pause


def _drop_unstorable(publication: Publication) -> Publication:
    """Celery passes on each option that it does not know, such as one for a router. RabbitMQ's client ignores them."""

    def is_storable(value: object) -> bool:
        try:
            json.dumps(value)  # type: ignore[no-untyped-call]
        except TypeError:
            return False
        return True

    needed = ("body", "headers", "declare")
    return {name: value for name, value in publication.items() if name in needed or is_storable(value)}


def unpack(packed: bytes) -> HeldMessage:
    content = json.loads(packed)  # type: ignore[no-untyped-call]
    app = _find_app(content["app"], content["module"])
    if app.conf.task_always_eager:  # Its broker may be "memory://", where the task would be lost.
        raise ImproperlyConfigured("The task was held for a broker, but this process has task_always_eager.")
    return _build_message(app, content)


def _build_message(app: Any, content: dict[str, Any]) -> HeldMessage:
    return HeldMessage(
        connect=partial(celery_brokers.require_connection, app),
        send=partial(celery_brokers.publish_once, app, content["publications"]),
        broker=app,
        task_id=content["task_id"],
        may_repeat=time.time() < content["repeat_until"],
    )


def _name_app(app: Any) -> list[Any]:
    return [app.main, _name_broker(app.connection_for_write())]


def _name_broker(connection: Any) -> list[Any]:
    """Return its addresses without their passwords, and the prefix that separates projects in one Redis or SQS."""
    addresses = [connection.__class__(url).as_uri() for url in connection.alt] or [connection.as_uri()]
    options = connection.transport_options
    return [sorted(addresses), options.get("global_keyprefix") or options.get("queue_name_prefix")]


def _find_app(named: list[Any], module: str | None) -> Any:
    """A project may have a second app, for the broker of another service."""

    def find_same() -> Any:
        return next((app for app in celery_calls.list_apps() if _name_app(app) == named), None)

    if app := find_same():
        return app
    autodiscover_modules("tasks")  # Celery does so only in a worker.
    if module:
        with suppress(ImportError):
            import_module(module)
    if app := find_same():
        return app
    # The broker may have moved, or have another address on this machine.
    namesakes = [app for app in celery_calls.list_apps() if app.main and app.main == named[0]]
    if len(namesakes) != 1:
        raise LookupError("This process has not imported the Celery app of the task.")
    return namesakes[0]
