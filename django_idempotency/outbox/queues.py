"""Turn a call of a task into bytes, and those into a message for Celery or ``django.tasks``. Both are optional."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from importlib import import_module
from inspect import Signature, getattr_static
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import autodiscover_modules, import_string

from ..core.arguments import signature_of
from ..notices import warn_once

_DJANGO = "django"
_CELERY_CALL = "celery"
"""The arguments of a task that is eager, overrides ``apply_async()``, or was staged by version 0.2."""
_CELERY_MESSAGE = "celery-message"
"""Version 0.2 takes any unknown kind for ``django.tasks``. It keeps these rows, because they have no "run_after"."""

# They need no broker, and in another thread the last one would need its own connection to the database.
# By their names, because the backport has classes of its own.
_LOCAL_BACKENDS = ("ImmediateBackend", "DummyBackend", "DatabaseBackend")

_SOCKET_TIMEOUT = 10.0
_REDIS = {"socket_timeout": _SOCKET_TIMEOUT, "socket_connect_timeout": _SOCKET_TIMEOUT}
# Without a confirmation, sending to RabbitMQ succeeds as soon as the socket has the message.
_AMQP = {"confirm_publish": True, "read_timeout": _SOCKET_TIMEOUT, "write_timeout": _SOCKET_TIMEOUT}

_NOT_RESENT = (
    "The task %s is sent without its resend_after, because a copy could run it twice. Give it base=IdempotentTask "
    'and @once(key="{staged_id}"), or remove resend_after.'
)

Producers = dict[Any, Any]
"""The connected producer of each Celery app, for one thread."""


class BrokerUnreachable(Exception):
    """The broker refuses connections, or does not answer."""


@dataclass(frozen=True)
class Resending:
    """How the message of a task with ``resend_after`` is sent again. Times are in seconds."""

    first_pause: float
    longest_wait: float
    """After this time, a run that nobody has reported may soon lose its record, and a copy would run again."""
    countdown: float
    send_copy: Callable[[str, Producers], object]
    require_short_queue: Callable[[Producers], object]


@dataclass(frozen=True)
class Message:
    send: Callable[[Producers], object]
    """Returns when the queue has confirmed it."""
    broker: object
    """Identifies where it goes. ``None`` if the calling thread sends it, as it does an eager task."""
    propagates: bool = False
    """Whether the code that has committed gets the error of the task."""
    resending: Resending | None = None


@dataclass(frozen=True)
class UnbuiltMessage:
    build: Callable[[], tuple[str, bytes]]
    """Calls ``apply_async()``, and returns the kind and the bytes to store in the place of the call."""


def pack(task: Any, args: tuple[Any, ...], kwargs: dict[str, Any], staged_id: str) -> tuple[str, str, bytes]:
    """Return the kind of a task, its name, and what else :func:`unpack` needs.

    :raises TypeError: it could not be sent.
    """
    try:
        if hasattr(task, "apply_async"):
            return _pack_celery(task, args, kwargs, staged_id)
        if hasattr(task, "enqueue"):
            return _DJANGO, *_pack_django(task, args, kwargs, staged_id)
    except (ImportError, RecursionError, TypeError, ValueError) as error:
        raise TypeError(
            f"The task {task.name} cannot be staged: {error}. Define it at the top of a module, and pass what its "
            "function takes as plain values, such as the id of a row."
        ) from error
    raise TypeError(f"stage() takes a task of Celery or django.tasks, not a {type(task).__name__}.")


def unpack(kind: str, name: str, packed: bytes, staged_id: str) -> Message | UnbuiltMessage:
    if kind == _CELERY_MESSAGE:
        return _unpack_celery_message(name, packed, staged_id)
    if kind == _CELERY_CALL:
        return _unpack_celery_call(name, packed, staged_id)
    if kind == _DJANGO:
        return _unpack_django(name, packed)
    raise NotImplementedError(f"A later version has staged this task as {kind!r}.")


def _complete(
    takes: Signature, args: tuple[Any, ...], kwargs: dict[str, Any], staged_id: str, *, check: bool = True
) -> dict[str, Any]:
    """Return the keyword arguments with the id, if the function wants it. Refuse what it does not take."""
    added = {"staged_id": staged_id} if "staged_id" in takes.parameters else {}
    if check:
        takes.bind(*args, **kwargs, **added)
    return kwargs | added


# --- django.tasks ---


def _pack_django(task: Any, args: tuple[Any, ...], kwargs: dict[str, Any], staged_id: str) -> tuple[str, bytes]:
    takes = signature_of(task.func)
    if getattr(import_string(task.module_path), "func", None) is not task.func:
        raise TypeError(f"a sweeper would not find it at {task.module_path}")
    call = {
        "args": args,
        "kwargs": _complete(takes, (None, *args) if task.takes_context else args, kwargs, staged_id),
        "options": {"priority": task.priority, "queue_name": task.queue_name, "backend": task.backend},
        "run_after": task.run_after and task.run_after.isoformat(),
    }
    return task.module_path, json.dumps(call, allow_nan=False).encode()


def _unpack_django(name: str, packed: bytes) -> Message:
    call = json.loads(packed)
    run_after = call["run_after"] and datetime.fromisoformat(call["run_after"])
    task = import_string(name).using(**call["options"], run_after=run_after)
    is_local = any(each.__name__ in _LOCAL_BACKENDS for each in type(task.get_backend()).__mro__)
    return Message(lambda _: task.enqueue(*call["args"], **call["kwargs"]), None if is_local else task.backend)


# --- Celery ---


def _pack_celery(task: Any, args: tuple[Any, ...], kwargs: dict[str, Any], staged_id: str) -> tuple[str, str, bytes]:
    from kombu.exceptions import EncodeError, SerializerNotInstalled
    from kombu.utils.json import dumps

    from .celery_messages import capture, may_capture_before_commit

    options = {}
    if isinstance(task, dict):  # a signature
        if task["subtask_type"] or "task_id" in task["options"]:
            raise TypeError("a chain, a group or a task_id would not have the id of the staged task")
        merged = task.clone(args, kwargs)  # type: ignore[attr-defined]
        task, args, kwargs, options = merged.type, merged.args, merged.kwargs, merged.options
    path = task.run.__module__, task.__name__
    if _find_celery_task(task.name, *path).app is not task.app:
        raise TypeError("a sweeper would find it in another Celery app")
    # That of the class: autoretry_for puts a wrapper on the instance, whose signature may still have "self".
    run = getattr_static(task.__class__, "run").__get__(task, task.__class__)
    kwargs = _complete(signature_of(run), args, kwargs, staged_id, check=task.typing)
    try:
        is_early = not task.app.conf.task_always_eager and may_capture_before_commit(task)
        if is_early and (publications := capture(task, args, kwargs, options | {"task_id": staged_id})):
            kind, content = _CELERY_MESSAGE, {"publications": publications}
        elif is_early and hasattr(task, "build_before_commit"):
            raise ImproperlyConfigured(
                f"The task {task.name} has build_before_commit, but its apply_async() has published nothing to the "
                "producer that it was given. Remove that attribute, or pass each call on at once with all its options."
            )
        else:
            kind, content = _CELERY_CALL, _describe_call(task, args, kwargs, options)
    except (EncodeError, SerializerNotInstalled) as error:
        raise TypeError(str(error)) from error
    return kind, task.name, dumps({"path": path} | content).encode()  # type: ignore[no-untyped-call]


def _describe_call(task: Any, args: Any, kwargs: dict[str, Any], options: dict[str, Any]) -> dict[str, Any]:
    from kombu import serialization

    serializer = options.get("serializer", task.serializer)
    body = serialization.dumps((args, kwargs), serializer)  # type: ignore[no-untyped-call]
    arguments = {"args": args, "kwargs": kwargs} if serializer == "json" else {"body": body}
    return {"options": options, "staged_at": time.time()} | arguments


def _find_celery_task(name: str, module: str, attribute: str) -> Any:
    from celery import current_app

    with suppress(ImportError, AttributeError):  # It may have moved, and kept its name.
        task = getattr(import_module(module), attribute)
        if hasattr(task, "apply_async") and task.name == name:
            return task
    if name not in current_app.tasks:
        autodiscover_modules("tasks")  # Celery does so only in a worker.
    if name not in current_app.tasks:
        raise ImportError(f"no task {name} is registered")
    return current_app.tasks[name]


def _warn_unless_resent(task: Any) -> None:
    """An error in ``stage()`` would roll back an effect, such as an order that is paid."""
    if isinstance(getattr(task, "resend_after", None), timedelta) and not hasattr(task, "find_resend_limits"):
        warn_once(task.name, _NOT_RESENT, task.name)


def _unpack_celery_message(name: str, packed: bytes, staged_id: str) -> Message:
    from kombu.utils.json import loads

    from . import celery_messages

    content = loads(packed)  # type: ignore[no-untyped-call]
    if not content["publications"]:  # Its base class has dropped it as a duplicate, or sends it in another way.
        return Message(lambda _: None, None)
    task = _find_celery_task(name, *content["path"])
    _warn_unless_resent(task)
    app = task.app
    if app.conf.task_always_eager:  # Its broker may be "memory://", where the task would be lost.
        raise ImproperlyConfigured("The task was staged for a broker, but this process has task_always_eager.")
    publications = content["publications"]
    resending = None
    if getattr(task, "resend_after", None) and hasattr(task, "find_resend_limits"):
        first_pause, longest_wait = task.find_resend_limits()
        # Not stored with the message: a sender whose task has no resend_after deletes the row at once.
        publications[0] = celery_messages.mark_as_kept(publications[0], staged_id)
        resending = Resending(
            first_pause,
            longest_wait,
            countdown=celery_messages.find_countdown(publications[0]["headers"].get("eta")),
            send_copy=partial(_publish_copy, app, publications[0]),
            require_short_queue=partial(_require_short_queue, app, publications[0]),
        )
    return Message(partial(_publish, app, publications), app, resending=resending)


def _unpack_celery_call(name: str, packed: bytes, staged_id: str) -> Message | UnbuiltMessage:
    from kombu.utils.json import dumps, loads

    from .celery_messages import capture

    call = loads(packed)  # type: ignore[no-untyped-call]
    task = _find_celery_task(name, *call["path"])
    _warn_unless_resent(task)
    args, kwargs = _decode_arguments(task, *call["body"]) if "body" in call else (call["args"], call["kwargs"])
    app, options = task.app, call["options"] | {"task_id": staged_id}
    if app.conf.task_always_eager:
        options["throw"] = True  # A task that fails is kept, whether its error propagates or not.
        return Message(lambda _: task.apply_async(args, kwargs, **options), None, app.conf.task_eager_propagates)

    def build() -> tuple[str, bytes]:
        age = int(time.time() - call.get("staged_at", time.time()))
        for option in ("countdown", "expires"):
            if age > 0 and isinstance(seconds := options.get(option, getattr(task, option, None)), int | float):
                options[option] = seconds - age
        content = {"path": call["path"], "publications": capture(task, tuple(args), kwargs, options)}
        return _CELERY_MESSAGE, dumps(content).encode()  # type: ignore[no-untyped-call]

    return UnbuiltMessage(build)


def _decode_arguments(task: Any, content_type: str, encoding: str, body: bytes | str) -> Any:
    from kombu.serialization import loads, prepare_accept_content

    # A row must not bring pickle into a project that does not use it.
    accepted = prepare_accept_content([task.serializer, *task.app.conf.accept_content])  # type: ignore[no-untyped-call]
    return loads(body, content_type, encoding, accept=accepted)  # type: ignore[no-untyped-call]


def _publish(app: Any, publications: list[dict[str, Any]], producers: Producers) -> None:
    from .celery_messages import publish

    was_connected = app in producers
    if not was_connected:
        producers[app] = _connect(app)
    try:
        for publication in publications:
            publish(producers[app], publication, _SOCKET_TIMEOUT)
    except Exception:
        producers.pop(app).connection.collect()
        if not was_connected:
            raise
        # The broker may have closed a connection that was idle. A new one also declares a deleted queue again.
        _publish(app, publications, producers)


def _publish_copy(app: Any, publication: dict[str, Any], mark: str, producers: Producers) -> None:
    from .celery_messages import mark_as_copy

    _publish(app, [mark_as_copy(publication, mark)], producers)


def _require_short_queue(app: Any, publication: dict[str, Any], _producers: Producers) -> None:
    from .celery_messages import is_queue_short

    producer = _connect(app)  # A connection that was idle may be closed.
    with producer.connection:
        if not is_queue_short(producer, publication):
            raise LookupError("The message may still be in its queue.")


def _connect(app: Any) -> Any:
    """Return a producer on a new connection. Those of Celery's pool may lack confirmations and time limits."""
    from .celery_messages import raise_unroutable

    connection = app.connection_for_write()
    connection.transport_options.update({"amqp": _AMQP, "redis": _REDIS}.get(connection.transport.driver_type, {}))
    try:
        connection.ensure_connection(max_retries=len(connection.alt), interval_start=0, interval_step=0)
    except Exception as error:
        connection.collect()
        raise BrokerUnreachable from error
    on_return = raise_unroutable if connection.transport.driver_type == "amqp" else None
    return app.amqp.Producer(connection, auto_declare=False, on_return=on_return)
