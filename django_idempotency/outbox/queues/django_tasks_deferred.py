"""Deferred tasks of ``django.tasks``. What waits for the COMMIT is the whole call of the backend.

Only the backend can make the result, so the caller gets a lazy one. Reading it before the COMMIT calls the backend at
once, in the thread of the request. If ``enqueue()`` raises, the backend may or may not have the task, so a person must
decide. To notice an outage before that can happen, ``_connect`` first asks the backend for a result.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cache, partial
from typing import cast
from uuid import uuid4

from asgiref.sync import sync_to_async
from django.db import InterfaceError, OperationalError, router
from django.tasks import TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone, translation
from django.utils.functional import SimpleLazyObject
from django.utils.json import normalize_json
from django.utils.module_loading import import_string
from msgspec import EncodeError

from ...claims.base import current_claim, find_current_claim, note_effect
from ...claims.queue_calls import sender_of_task
from ...core.contexts import contextmanager
from ...core.values.documents import BeyondLimit
from ...internals import redis
from ...internals.asgiref import build_context, find_waiting_thread
from ...storage.tenants import call_in_schemas, read_schemas
from ...transactions.autocommit import reads_fail_alone
from .. import deferring
from ..errors import BrokerUnreachable, MayBeSent
from . import common
from .base import DeferredCall, DeferredMessage
from .django_tasks import AnyTask, find_task, pack_options

type AnyResult = TaskResult[..., object]

_OWN = "django_idempotency_"
"""How the names of this package's context variables begin."""

# Backends are named by path, because a project has few of them installed, and importing one may set up its queue.
_LEFT_ALONE = {
    "django.tasks.backends.dummy.DummyBackend",  # It only collects tasks.
    "django_tasks.backends.dummy.DummyBackend",
    # These pass a task on to a queue whose messages are deferred anyway, and their results have an id at once.
    "django_tasks_celery.backend.CeleryBackend",
    "django_tasks_rq.backend.RQBackend",
    "huey.contrib.djhuey.tasks_backend.HueyBackend",
}
_IMMEDIATE = {"django.tasks.backends.immediate.ImmediateBackend", "django_tasks.backends.immediate.ImmediateBackend"}
_MODELS = {
    "django_tasks_db.backend.DatabaseBackend": "django_tasks_db.models.DBTaskResult",
    "django_vtasks.backends.db.DatabaseTaskBackend": "django_vtasks.db.models.QueuedTask",
    "steady_queue.backend.SteadyQueueBackend": "steady_queue.models.Job",
}


def enqueue(original: Callable[..., AnyResult], task: AnyTask, /, *args: object, **kwargs: object) -> AnyResult:
    backend = task.get_backend()
    if _name_classes(type(backend)) & _LEFT_ALONE or _commits_with_key(backend):
        return original(task, *args, **kwargs)
    if (result := _try_to_defer(task, backend, args, kwargs)) is None:
        with _apart_from_key():
            result = original(task, *args, **kwargs)
        note_effect()
    return result


async def aenqueue(
    original: Callable[..., Awaitable[AnyResult]], task: AnyTask, /, *args: object, **kwargs: object
) -> AnyResult:
    backend = task.get_backend()
    if _name_classes(type(backend)) & _LEFT_ALONE:
        return await original(task, *args, **kwargs)
    if _commits_with_key(backend):  # The aenqueue() of dj-queue would write on another connection.
        return await sync_to_async(backend.enqueue)(task, args, kwargs)  # type: ignore[arg-type]
    # Only the thread of the request knows what has been written, and for which tenant.
    if (result := await sync_to_async(_try_to_defer)(task, backend, args, kwargs)) is None:
        with _apart_from_key():
            result = await original(task, *args, **kwargs)
        note_effect()
    return result


@cache
def _name_classes(of_backend: type[object]) -> set[str]:
    return {f"{each.__module__}.{each.__qualname__}" for each in of_backend.__mro__}


def _commits_with_key(backend: BaseTaskBackend) -> bool:
    """Return whether the backend keeps its tasks in the database of the key. No interface of Django tells that."""
    classes, claim = _name_classes(type(backend)), find_current_claim()
    aliases = [router.db_for_write(import_string(_MODELS[each])) for each in classes if each in _MODELS]
    if "dj_queue.backend.DjQueueBackend" in classes:  # It asks no router.
        aliases.append(import_string("dj_queue.db.get_database_alias")(backend.alias))
    return claim is not None and claim.store.alias in aliases


@contextmanager
def _apart_from_key() -> Iterator[None]:
    """Hide the current claim, because the backend may run the task right here, and a worker would have no such claim.

    While the claim's transaction is open, the claim stays, so that the task's own messages still wait for the COMMIT.
    """
    claim = find_current_claim()
    is_in_transaction = claim is not None and claim.connection.in_atomic_block
    with sender_of_task.set(claim), current_claim.set(claim if is_in_transaction else None), reads_fail_alone.set(True):
        yield


def _try_to_defer(task: AnyTask, backend: BaseTaskBackend, args: object, kwargs: object) -> AnyResult | None:
    """Return None if the backend must be called at once."""
    if not deferring.must_defer():
        return None
    backend.validate_task(task)
    try:  # normalize_json() also copies the arguments, which the view may change later.
        plain_args, plain_kwargs = cast("tuple[list[object], dict[str, object]]", normalize_json([args, kwargs]))
    except TypeError, ValueError:
        return None  # Most backends refuse such arguments, but some take a UUID or a model.
    call = _Call(task, backend, plain_args, plain_kwargs, read_schemas(), copy_context())
    deferred = partial(DeferredCall, read=call.build_message, task_ids=frozenset({call.id}))
    try:
        deferring.defer(deferred(task.module_path, call.pack(), is_immediate=call.is_immediate))
    except BeyondLimit:
        deferring.defer(deferred(task.module_path, b"", is_immediate=call.is_immediate))
    # In a hook of on_commit, defer() has already sent the task, so the real result is there.
    return call.result or cast("AnyResult", SimpleLazyObject(call.read_result))


def read(
    name: str,
    options: dict[str, object],
    args: list[object],
    kwargs: dict[str, object],
    schemas: dict[str, str],
    *,
    as_json: str = "",
) -> DeferredMessage:
    if as_json:
        args, kwargs = json.loads(as_json)
    task = find_task(name, options)
    context = copy_context()
    if "locale" in options:  # Rows of 4.0.0 have none.
        context.run(_activate_locale, *cast("list[str]", options["locale"]))
    return _Call(task, task.get_backend(), args, kwargs, schemas, context).build_message()


def _pack_locale() -> tuple[str | None, str | int]:
    """Return the language, and the name of the time zone, or its offset in minutes if it has no name."""
    zone = timezone.get_current_timezone()
    name = getattr(zone, "key", None)
    return translation.get_language(), name or cast("timedelta", datetime.now(zone).utcoffset()) // timedelta(minutes=1)


def _activate_locale(language: str | None, zone: str | int) -> None:
    timezone.activate(zone if isinstance(zone, str) else timezone.get_fixed_timezone(zone))
    if language is None:
        translation.deactivate_all()
    else:
        translation.activate(language)


@dataclass(repr=False)  # A report of an error would show the arguments.
class _Call:
    task: AnyTask
    backend: BaseTaskBackend
    args: list[object]
    kwargs: dict[str, object]
    schemas: dict[str, str]
    context: Context
    """The context variables of the call, such as its language or its tenant, which the view may change afterwards."""
    id: str = field(default_factory=lambda: str(uuid4()))
    """Finds the deferred message in this request. The backend chooses another one for the result."""
    result: AnyResult | None = None

    def pack(self) -> bytes:
        """Return the content of the row, or empty bytes if another process could not repeat the call."""
        try:
            # The locale goes among the options, because a sweeper of 4.0.0 ignores unknown keys only there.
            options = pack_options(self.task) | {"locale": _pack_locale()}
            call = {"name": self.task.module_path, "options": options, "schemas": self.schemas}
            with suppress(EncodeError, OverflowError, TypeError, ValueError):
                return common.pack("django_tasks", call | {"args": self.args, "kwargs": self.kwargs})
            # Fall back on JSON, which turns keys into text, but takes a huge integer or half a surrogate pair.
            as_json = json.dumps([self.args, self.kwargs])
            return common.pack("django_tasks", call | {"args": [], "kwargs": {}, "as_json": as_json})
        except EncodeError, ImportError, OverflowError, RecursionError, TypeError, ValueError:
            return b""

    @property
    def is_immediate(self) -> bool:
        return bool(_name_classes(type(self.backend)) & _IMMEDIATE)

    def build_message(self) -> DeferredMessage:
        connect, send = partial(self._run_as_called, self._connect), partial(self._run_as_called, self._send)
        return DeferredMessage(connect, send, None if self.is_immediate else self.task.backend, task_id="")

    def _run_as_called(self, function: Callable[[], None], _producers: object = None) -> None:
        """Restore the context of ``enqueue()``, except our own variables, which must show the claim's present state."""
        values = {variable: value for variable, value in self.context.items() if not variable.name.startswith(_OWN)}
        values |= {variable: value for variable, value in copy_context().items() if variable.name.startswith(_OWN)}
        if self.schemas:
            function = partial(call_in_schemas, json.dumps(self.schemas).encode(), function)
        build_context(values).run(function)

    def _connect(self) -> None:
        if not self.backend.supports_get_result:
            return
        try:
            self.backend.get_result(self.id)
        except Exception as error:
            if _is_outage(error):  # Any other error, such as "invalid id", shows that the backend is up.
                raise BrokerUnreachable from error

    def _send(self) -> None:
        self._connect()
        try:
            self._enqueue()
        except Exception as error:
            raise (BrokerUnreachable if redis.is_refusal_of_task(error) else MayBeSent) from error

    def _enqueue(self) -> None:
        args = cast("list[object]", tuple(self.args))  # Django passes a tuple, although its stubs ask for a list.
        with _apart_from_key():
            self.result = self.backend.enqueue(self.task, args, self.kwargs)
        note_effect()

    def read_result(self) -> AnyResult:
        if self.result is None:
            _call_in_thread_of_request(self._send_early)
        if self.result is None:
            raise TaskResultDoesNotExist(
                f"The task {self.task.module_path} has no result here, because it was rolled back, or its backend has "
                "not confirmed it. If you need the result in any case, enqueue the task in send_at_once()."
            )
        return self.result

    def _send_early(self) -> None:
        for deferred in deferring.find_unsent(self.id):
            if deferred.is_stored:  # An earlier hook of on_commit is reading.
                deferred.send_now()
            else:
                deferred.withdraw()
                self._run_as_called(self._enqueue)


def _is_outage(error: BaseException | None) -> bool:
    if error is None or isinstance(error, TaskResultDoesNotExist):
        return False
    is_broken = isinstance(error, OSError | InterfaceError | OperationalError) or redis.is_redis_error(error)
    return is_broken or _is_outage(error.__cause__)


def _call_in_thread_of_request(function: Callable[[], None]) -> None:
    """Call ``function`` outside any event loop, in which a task could not make queries.

    A running loop blocks while the request's thread makes the call, because reading a result cannot be awaited.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass  # Call ``function`` after this except block. Inside it, the task's messages would survive a rollback.
    else:
        of_request = cast("ThreadPoolExecutor", find_waiting_thread())  # Any executor will do.
        call = sync_to_async(function, thread_sensitive=False, executor=of_request)
        with ThreadPoolExecutor(1) as pool:  # An asynchronous task needs a loop that is not waiting.
            return pool.submit(copy_context().run, asyncio.run, call()).result()
    return function()
