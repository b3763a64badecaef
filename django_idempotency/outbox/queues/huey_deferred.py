"""Deferred messages of Huey. A sweeper finds only the instance of ``huey.contrib.djhuey``, so others send at once."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from .. import deferring
from . import common
from .base import DeferredMessage

_APP = "huey.contrib.djhuey"


def enqueue(original: Callable[..., Any], storage: Any, data: bytes, priority: float | None = None) -> None:
    huey: Any = getattr(sys.modules.get(_APP), "HUEY", None)
    is_refused = priority and not storage.priority  # The caller must get that error.
    if huey is None or storage is not huey.storage or is_refused or not deferring.must_defer():
        common.send_now(partial(original, storage, data, priority))
        return
    task = huey.deserialize_task(data)
    # One task of Huey carries all those of django.tasks.
    name = task.args[0] if task.name == "djtasks.run" else f"{task.__module__}.{task.name}"
    common.defer("huey", name, _find_ids(task), task_id=task.id, data=data, priority=priority)


def _find_ids(task: Any) -> set[str]:
    chord = getattr(task, "chord_config", None)  # Huey 2 has none.
    followers = filter(None, (task.on_complete, task.on_error, chord and chord.callback))
    return {task.id}.union(*map(_find_ids, followers))


def read(task_id: str, data: bytes, priority: float | None) -> DeferredMessage:
    huey = import_module(_APP).HUEY
    if huey.immediate:  # Its storage is in memory, where the task would be lost.
        raise ImproperlyConfigured("The task was deferred for a broker, but Huey is immediate in this process.")
    return common.build_message(huey, task_id, huey.storage.queue_size, partial(huey.storage.enqueue, data, priority))


def wait(original: Callable[..., Any], result: Any, blocking: bool = False, *args: Any, **kwargs: Any) -> Any:
    if blocking:
        deferring.send_awaited({result.id})
    return original(result, blocking, *args, **kwargs)


def look(original: Callable[..., Any], huey: Any, key: str, *args: Any, **kwargs: Any) -> Any:
    deferring.send_polled({key})
    return original(huey, key, *args, **kwargs)


def look_in_backend(original: Callable[..., Any], backend: Any, result_id: str) -> Any:
    return look(original, backend, result_id)
