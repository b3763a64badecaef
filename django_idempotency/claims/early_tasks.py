"""Warn of tasks that a protected view or function queues before its COMMIT. Each queue is optional.

A worker could run such a task before the view's writes are visible. This module watches django.tasks, Huey and Django
Q. Celery needs no warning, because the package delays its messages until the COMMIT.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from importlib import import_module
from threading import Event
from typing import Any

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, connections

from ..core.scope import endpoint_of
from ..internals.django.db import within_test_case
from ..notices import warn_once
from ..scopes import written_to
from .celery_calls import watch_celery
from .claim import Claim, find_current_claim

_watches_eager = Event()

_HUEY_APP = "huey.contrib.djhuey"

_WARNING = (
    "The task %s is queued before the COMMIT of %s. A worker may run it too early, or for writes that are rolled "
    "back. %s."
)


def watch_queues() -> None:
    """Watch each queue that is installed."""
    watch_celery()
    for package in ("django.tasks", "django_tasks"):  # The second is the backport.
        with suppress(ModuleNotFoundError):
            import_module(f"{package}.signals").task_enqueued.connect(_check_django_task)
    # These two read their settings when they are imported, and complain in a project that does not use them.
    if apps.is_installed(_HUEY_APP):
        huey = import_module(_HUEY_APP)
        with suppress(ValueError):  # Tests that change INSTALLED_APPS come here again.
            huey.disconnect_signal(_check_huey_task)
        huey.signal("enqueued")(_check_huey_task)
    if apps.is_installed("django_q"):
        import_module("django_q.signals").pre_enqueue.connect(_check_django_q_task)


def watch_eager_tasks() -> None:
    """Also warn of tasks that test settings run at once, because production queues them. The test kit calls this."""
    _watches_eager.set()


def _check_huey_task(_signal: str, task: Any) -> None:
    claim = _find_uncommitted_claim()
    if claim is None or _is_huey_immediate():
        return
    if task.__module__.startswith(_HUEY_APP):
        return  # It carries a task of django.tasks, whose own signal has the real name.
    _warn(claim, f"{task.__module__}.{task.name}", "Declare it with @on_commit_task()")


def _is_huey_immediate() -> bool:
    return bool(sys.modules[_HUEY_APP].HUEY.immediate) and not _watches_eager.is_set()


def _check_django_task(sender: type, task_result: Any, **_: object) -> None:
    claim = _find_uncommitted_claim()
    if claim is None or task_result.is_finished:
        return
    if any(_is_safe_backend(backend, claim.store.alias) for backend in sender.__mro__):
        return
    _warn(claim, task_result.task.module_path, "Call stage() of django_idempotency.outbox instead of enqueue()")


def _is_safe_backend(backend: type, alias: str) -> bool:
    """Return whether no worker gets a task before the COMMIT on ``alias``."""
    if backend.__name__ in ("ImmediateBackend", "DummyBackend"):
        return True
    if backend.__module__.startswith(_HUEY_APP):
        return _is_huey_immediate()
    # No backend declares that it queues in the database, but those that do have models in their app.
    app = apps.get_containing_app_config(backend.__module__)
    return app is not None and any(written_to(model) == alias for model in app.get_models())


def _check_django_q_task(task: Mapping[str, Any], **_: object) -> None:
    claim = _find_uncommitted_claim()
    if claim is None:
        return
    settings = import_module("django_q.conf").Conf
    is_sync_for_tests = settings.SYNC and _watches_eager.is_set()
    if task.get("sync") and not is_sync_for_tests:
        return
    broker_alias = settings.ORM
    if broker_alias == claim.store.alias:
        return
    name = task["func"]
    if not isinstance(name, str):  # The text of a method or a partial could show data of the request.
        name = getattr(name, "__qualname__", type(name).__name__)
    _warn(claim, name, "Call async_task() in a hook of transaction.on_commit()")


def _find_uncommitted_claim() -> Claim | None:
    claim = find_current_claim()
    if claim is None or not claim.wraps_handler:
        return None
    connection = connections[claim.store.alias]
    if not connection.in_atomic_block or within_test_case(connection):
        return None
    return claim


def _warn(claim: Claim, task: str, advice: str) -> None:
    alias = claim.store.alias
    if alias != DEFAULT_DB_ALIAS:  # Shortcuts such as @on_commit_task() wait only for the default database.
        advice = f"Queue it in a hook of transaction.on_commit(..., using={alias!r})"
    endpoint = endpoint_of(claim.row.scope)
    # Log after the claim: a log handler may queue a task too, and would wait for the connection that this task uses.
    claim.after_end.append(partial(warn_once, endpoint, _WARNING, task, endpoint, advice))
