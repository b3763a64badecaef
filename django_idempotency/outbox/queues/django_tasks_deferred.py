"""Deferred tasks of ``django.tasks``. What waits for the COMMIT is the whole call of the backend.

Only the backend can make the result, so the caller gets a lazy one. Its first read before the COMMIT calls the backend
then, in the thread of the request. Nothing tells how far a backend has come when it raises, so that task waits for a
person. To keep an outage from having that effect, the backend is first asked for a result.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import dataclass, field
from datetime import tzinfo
from functools import partial
from typing import cast
from uuid import uuid4

from asgiref.sync import sync_to_async
from django.apps import apps
from django.db import InterfaceError, OperationalError, router
from django.tasks import TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.backends.immediate import ImmediateBackend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone, translation
from django.utils.functional import SimpleLazyObject
from django.utils.json import normalize_json
from msgspec import EncodeError

from ...claims.base import current_claim, find_current_claim, note_effect
from ...claims.queue_calls import sender_of_task
from ...core.contexts import contextmanager
from ...core.values.documents import BeyondLimit
from ...internals import redis
from ...internals.asgiref import find_waiting_thread
from ...storage.tenants import in_schemas, read_schemas
from ...transactions.autocommit import reads_fail_alone
from .. import deferring
from ..errors import BrokerUnreachable, MayBeSent
from . import common
from .base import DeferredCall, DeferredMessage
from .django_tasks import AnyTask, find_task, pack_options

type AnyResult = TaskResult[..., object]

# Classes by their paths, because a project has few of them installed, and importing one may set up its queue.
_LEFT_ALONE = {
    "django.tasks.backends.dummy.DummyBackend",  # It only collects tasks.
    # The messages of their queues are deferred, and their results have an id at once.
    "django_tasks_celery.backend.CeleryBackend",
    "django_tasks_rq.backend.RQBackend",
    "huey.contrib.djhuey.tasks_backend.HueyBackend",
}
_DATABASE_BACKEND, _ITS_MODEL = "django_tasks_db.backend.DatabaseBackend", "django_tasks_database.DBTaskResult"


def enqueue(original: Callable[..., AnyResult], task: AnyTask, /, *args: object, **kwargs: object) -> AnyResult:
    if _is_left_alone(task.get_backend()):
        return original(task, *args, **kwargs)
    if deferring.must_defer():
        return _defer(task, args, kwargs)
    with _apart_from_key():
        result = original(task, *args, **kwargs)
    note_effect()
    return result


async def aenqueue(
    original: Callable[..., Awaitable[AnyResult]], task: AnyTask, /, *args: object, **kwargs: object
) -> AnyResult:
    if _is_left_alone(task.get_backend()):
        return await original(task, *args, **kwargs)
    # Only the thread of the request knows what has been written, and for which tenant.
    if await sync_to_async(deferring.must_defer)():
        return await sync_to_async(_defer)(task, args, kwargs)
    with _apart_from_key():
        result = await original(task, *args, **kwargs)
    note_effect()
    return result


def _is_left_alone(backend: BaseTaskBackend) -> bool:
    classes = {f"{each.__module__}.{each.__qualname__}" for each in type(backend).__mro__}
    claim = find_current_claim()
    if _DATABASE_BACKEND in classes and claim is not None:
        return router.db_for_write(apps.get_model(_ITS_MODEL)) == claim.store.alias
    return not classes.isdisjoint(_LEFT_ALONE)


@contextmanager
def _apart_from_key() -> Iterator[None]:
    """The backend may run the task here, which a worker would do without the key of its sender.

    Inside the sender's transaction, the claim stays, so that the task's own messages still wait for the COMMIT.
    """
    claim = find_current_claim()
    is_in_transaction = claim is not None and claim.connection.in_atomic_block
    with sender_of_task.set(claim), current_claim.set(claim if is_in_transaction else None), reads_fail_alone.set(True):
        yield


def _defer(task: AnyTask, args: tuple[object, ...], kwargs: dict[str, object]) -> AnyResult:
    task.get_backend().validate_task(task)
    # This refuses what each TaskResult would, and copies what the view may change later.
    plain_args = cast("list[object]", normalize_json(args))
    plain_kwargs = cast("dict[str, object]", normalize_json(kwargs))
    call = _Call(task, plain_args, plain_kwargs, read_schemas())
    deferred = partial(DeferredCall, task.module_path, read=call.build_message, task_ids=frozenset({call.id}))
    try:
        deferring.defer(deferred(call.pack()))
    except BeyondLimit:
        deferring.defer(deferred(b""))
    # In a hook of on_commit, it is sent by now.
    return call.result or cast("AnyResult", SimpleLazyObject(call.read_result))


def read(
    name: str, options: dict[str, object], args: list[object], kwargs: dict[str, object], schemas: dict[str, str]
) -> DeferredMessage:
    return _Call(find_task(name, options), args, kwargs, schemas).build_message()


@dataclass(repr=False)  # A report of an error would show the arguments.
class _Call:
    task: AnyTask
    args: list[object]
    kwargs: dict[str, object]
    schemas: dict[str, str]
    id: str = field(default_factory=lambda: str(uuid4()))
    """Finds the deferred message in this request. The backend chooses another one for the result."""
    result: AnyResult | None = None
    # An immediate task has those of its call, which the view may have left by the time of the COMMIT.
    language: str | None = field(default_factory=translation.get_language)
    time_zone: tzinfo = field(default_factory=timezone.get_current_timezone)

    def pack(self) -> bytes:
        """Return nothing if another process could not repeat the call."""
        arguments = {"name": self.task.module_path, "args": self.args, "kwargs": self.kwargs, "schemas": self.schemas}
        try:
            return common.pack("django_tasks", {**arguments, "options": pack_options(self.task)})
        except EncodeError, ImportError, OverflowError, RecursionError, TypeError, ValueError:
            return b""

    def build_message(self) -> DeferredMessage:
        is_immediate = isinstance(self.task.get_backend(), ImmediateBackend)
        return DeferredMessage(self._connect, self._send, None if is_immediate else self.task.backend, task_id="")

    def _connect(self, _: object) -> None:
        backend = self.task.get_backend()
        if not backend.supports_get_result:
            return
        with in_schemas(self.schemas):
            try:
                backend.get_result(self.id)
            except Exception as error:
                if _is_outage(error):  # Any other error is an answer, if only that this is no valid id.
                    raise BrokerUnreachable from error

    def _send(self, producers: object) -> None:
        self._connect(producers)
        with in_schemas(self.schemas):
            try:
                self._enqueue()
            except Exception as error:
                raise MayBeSent from error

    def _enqueue(self) -> None:
        args = cast("list[object]", tuple(self.args))  # Django passes a tuple, although its stubs ask for a list.
        with _apart_from_key(), translation.override(self.language), timezone.override(self.time_zone):
            self.result = self.task.get_backend().enqueue(self.task, args, self.kwargs)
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
                with in_schemas(self.schemas):
                    self._enqueue()


def _is_outage(error: BaseException | None) -> bool:
    if error is None or isinstance(error, TaskResultDoesNotExist):
        return False
    is_broken = isinstance(error, OSError | InterfaceError | OperationalError) or redis.is_redis_error(error)
    return is_broken or _is_outage(error.__cause__)


def _call_in_thread_of_request(function: Callable[[], None]) -> None:
    """A task must not make its queries in an event loop, and an attribute cannot be awaited. So this loop waits."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass  # Not the call, or its messages would count as sent from an except block.
    else:
        of_request = cast("ThreadPoolExecutor", find_waiting_thread())  # Any executor will do.
        call = sync_to_async(function, thread_sensitive=False, executor=of_request)
        with ThreadPoolExecutor(1) as pool:  # An asynchronous task needs a loop that is not waiting.
            return pool.submit(copy_context().run, asyncio.run, call()).result()
    return function()
