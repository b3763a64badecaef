"""Celery tasks: a base class for the tasks of a project, and the periodic tasks of this package.

They need the extra ``celery``. A message is acknowledged only when its work is done, so a killed task runs again. That
is safe: a key protects the tasks of a project, and those of this package can be repeated at any time.
"""

from __future__ import annotations

import logging
import time
from asyncio import CancelledError
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from datetime import timedelta
from functools import partial, wraps
from inspect import isfunction
from typing import TYPE_CHECKING, Any, TypeVar

from celery import Task, shared_task
from celery.exceptions import Reject, Retry
from celery.signals import worker_process_shutdown
from celery.utils.time import maybe_iso8601, maybe_make_aware
from django.db import connections
from kombu.exceptions import EncodeError

from .claims.claim import find_current_claim
from .claims.claiming import outage_reported
from .conf import current
from .core.arguments import signature_of
from .core.errors import IdempotencyError, InProgress, LeaseLost, SilentTooLong
from .core.policy import MOST_CUT_OFF_RUNS, IdempotencyPolicy, ResolvedPolicy
from .internals.celery import HookedTask, hiding_options, is_shutdown, retry_uncounted
from .internals.django.db import find_blocks
from .monitoring import counting
from .operations.answers import Answer, Declined, result_of
from .recovery import sweeping
from .recovery.in_celery import sweep_in_task
from .retention import coverage, pruning
from .schedules import SOFT_SHARE
from .storage import store_for
from .storage.connecting import closed_again, drop_if_broken
from .storage.schema import advise_if_missing

if TYPE_CHECKING:
    from typing_extensions import Self

logger = logging.getLogger("django_idempotency")

_Result = TypeVar("_Result")

# The processes of a worker end without atexit. With one task for each, no sweep would ever be counted.
worker_process_shutdown.connect(counting.close)


class IdempotentTask(HookedTask):
    """The base of a task whose function is under ``once``: ``@shared_task(base=IdempotentTask)``.

    If its worker is killed, the message is delivered again. If the key is in use, or the database is down, the task is
    retried after the ``retry_after`` of the error, and then less and less often. A task that keeps losing its lease, or
    going too long without a query, fails after at most three runs.
    """

    acks_late = True
    reject_on_worker_lost = True
    max_retries = None

    give_up_after = timedelta(hours=1)
    """How long the task is retried while its key is in use or the database fails. For a key in use, it waits at least
    one lease. If ``max_retries`` is not set, retries for other errors also stop once their delays add up to this
    time."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        if isinstance(cls.give_up_after, int | float):
            raise TypeError(f"give_up_after of the task {cls.name} must be a timedelta, not {cls.give_up_after!r}.")
        # The default above replaces that of Celery, but not that of a base class of the project.
        for base in cls.__mro__:
            if "max_retries" in vars(base) and base not in (IdempotentTask, Task):
                cls.max_retries = vars(base)["max_retries"]
                break

    def __new__(cls, *_: Any, **__: Any) -> Self:
        # Not when the class is defined: a base class of tasks may have a run() that they replace.
        if cls.run is not Task.run and not hasattr(cls.run, "once_policy"):
            raise TypeError(
                f"The function of the task {cls.name or cls.__qualname__} has no key. Put @once(key=...) from "
                "django_idempotency.functions below the decorator of the task. The function must not be async def, "
                "which Celery does not await."
            )
        task = object.__new__(cls)
        run = task.run
        # Around run, because a base class may enter a tenant in __call__, and name it in each message that is sent.
        task.run = wraps(run)(lambda *args, **kwargs: _unwrap(task._attempt(partial(run, *args, **kwargs))))
        task.run.__signature__ = signature_of(run)  # That of the function has "self", even if it is bound.
        task.apply_async = task._send_or_keep_back  # in front of subclasses, which may send in a hook of on_commit
        return task

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        # Base classes of the project behind this one prepare the task. Celery's own would begin another request.
        classes = type(self).__mro__
        behind = classes[classes.index(IdempotentTask) + 1 :]
        is_prepared = any("__call__" in vars(each) for each in behind if each is not Task)
        run = super().__call__ if is_prepared else self.run
        # Copies: Celery sends the arguments again with a retry, and the function may change them.
        return self._attempt(partial(run, *deepcopy(args), **deepcopy(kwargs)), is_outermost=True)

    def _attempt(self, run: Callable[[], _Result], *, is_outermost: bool = False) -> _Result:
        """Run the function, and retry the task if its key is refused for now."""
        if self.request_stack is None:
            return run()  # No app has this task, as in a unit test.
        # The transaction of a base class could roll back the message, so __call__ sends it then.
        may_send = is_outermost or not _is_in_transaction()
        try:
            with outage_reported():  # A base class or a decorator may look up the tenant.
                return run()
        except IdempotencyError as error:
            if not may_send or not self._may_wait(error):
                raise
            raise retry_uncounted(self, self._retry, exc=error, countdown=error.retry_after or 1.0) from error
        except (CancelledError, MemoryError, SystemExit) as error:
            if not may_send or self.request.called_directly or is_shutdown(error):
                raise
            # The process would end, and the broker would deliver the message again and again.
            raise self.retry(exc=RuntimeError(f"{self.name} has raised {error!r}."), **hiding_options(self)) from error
        finally:
            self._send_kept_back()

    def _may_wait(self, error: IdempotencyError) -> bool:
        """Return ``True`` if a retry should follow ``error``, ``False`` otherwise.

        :raises MaxRetriesExceededError: the task has lost its lease too often.
        """
        runs: int = self.request.get(_CUT_OFF, 0) + 1
        if isinstance(error, SilentTooLong):
            return runs < MOST_CUT_OFF_RUNS and (self.max_retries is None or runs <= self.max_retries)
        if isinstance(error, LeaseLost) and runs >= MOST_CUT_OFF_RUNS:
            raise self.MaxRetriesExceededError(
                f"{self.name} was cut off {runs} times, and has lost its key. Raise its lease above the time that it "
                "takes, or IDEMPOTENCY['RENEWAL_CAP'] if the log says that it has passed."
            ) from error
        return error.retry_after is not None

    def _send_or_keep_back(self, *args: Any, **options: Any) -> Any:
        """Send a message as Celery does, but keep that of a retry back until the function has ended.

        An outbox stores messages in the database, and the retry would be rolled back with the writes of the function.
        """
        send = type(self).apply_async
        send = send.__get__(self, type(self)) if isfunction(send) else send  # A test may have put a mock there.
        own_id = None if self.request_stack is None else self.request.id  # Sending binds a task to its app.
        claim = find_current_claim()
        if own_id is None or options.get("task_id") != own_id or claim is None:
            return send(*args, **options)
        setattr(self.request, _KEPT_BACK, partial(send, *deepcopy(args), **options))
        claim.after_end.append(self._send_unless_in_transaction)
        return self.AsyncResult(own_id)

    def _send_unless_in_transaction(self) -> None:
        """Send as early as possible: a decorator may have entered a tenant, which the message has to name."""
        if not _is_in_transaction():
            self._send_kept_back()

    def _send_kept_back(self) -> None:
        """:raises Reject: the message could not be sent. Each call raises it, because a decorator may swallow it."""
        if send := self.request.__dict__.pop(_KEPT_BACK, None):
            try:
                send()
            except Exception as error:  # noqa: BLE001 - the reason of what is raised below
                setattr(self.request, _SENT, _reject(error))
        if isinstance(rejected := self.request.get(_SENT), Reject):
            raise rejected from rejected.reason

    def retry(self, *args: Any, exc: Exception | None = None, **options: Any) -> Any:
        """Retry as Celery does, until the pauses come to ``give_up_after``.

        :raises MaxRetriesExceededError: they do, or the task is eager.
        """
        # autoretry_for=(Exception,) and some base classes pass on every error, also what has been decided here.
        decided = (IdempotencyError, Declined, Reject, self.MaxRetriesExceededError)
        if exc is not None and isinstance(exc, decided):
            raise exc
        return self._retry(*args, exc=exc, **options)

    def _retry(self, *args: Any, exc: Exception | None, **options: Any) -> Any:
        if sent := self.request.get(_SENT):
            raise sent  # A second message would double them each round.
        if self.request.is_eager:  # It would be retried without a pause.
            raise exc or self.MaxRetriesExceededError(f"{self.name} is eager, and so it is not retried.")
        # Datadog and Sentry replace request.headers by their own.
        pauses = {name: value for name, value in vars(self.request).items() if name in (_WAITED, _PAUSED, _CUT_OFF)}
        headers = {**(self.request.headers or {}), **pauses, **(options.pop("headers", None) or {})}
        headers = {name: value for name, value in headers.items() if not name.startswith(_DEAD_LETTERED)}
        if isinstance(exc, SilentTooLong | LeaseLost):
            headers[_CUT_OFF] = headers.get(_CUT_OFF, 0) + 1
        header = _WAITED if isinstance(exc, IdempotencyError) else _PAUSED
        waited = headers.pop(header, 0.0)
        if isinstance(exc, IdempotencyError):
            # Pauses grow, because the reason may not pass: a query may run into its time limit each time.
            # Quorum queues refuse less than a second.
            options["countdown"] = max(1.0, options["countdown"], min(waited / 4, self._find_longest_pause()))
            options["of_wait"]["countdown"] = options["countdown"]
        else:
            headers.pop(_WAITED, None)  # The function has run, so that wait is over.
        # Otherwise, the project limits these retries by their number.
        if isinstance(exc, IdempotencyError) or options.get("max_retries", self.max_retries) is None:
            if waited > self.give_up_after.total_seconds() and not self._is_awaiting_lease(exc, waited):
                raise self.MaxRetriesExceededError(
                    f"{self.name} gave up after {self.give_up_after}. The last reason was: {exc!r}"
                ) from exc
            headers[header] = waited + self._find_pause(options)
        try:
            unraised = super().retry(*args, exc=exc, headers=headers, **options)
        except Retry as sent:
            if not self.request.called_directly:
                setattr(self.request, _SENT, sent)
            raise
        except Reject as error:
            raise _reject(error.reason) from error
        setattr(self.request, _SENT, unraised)  # with throw=False
        return unraised

    def _find_policy(self) -> ResolvedPolicy:
        """Return the policy of the function, or that of the settings if the class has no function."""
        return current().resolve(getattr(type(self).run, "once_policy", IdempotencyPolicy()))

    def _is_awaiting_lease(self, exc: Exception | None, waited: float) -> bool:
        """Return ``True`` if the task may not give up yet, because the lease of a killed worker may still run."""
        return isinstance(exc, InProgress) and waited < self._find_policy().lease.total_seconds()

    def _find_longest_pause(self) -> float:
        longest = min(_LONGEST_PAUSE, self._find_policy().longest_pause)
        # Redis delivers a message again that waits for longer than its visibility timeout.
        timeout = self.app.conf.broker_transport_options.get("visibility_timeout")
        return min(longest, float(timeout) / 2) if timeout else longest

    def _find_pause(self, options: dict[str, Any]) -> float:
        """Return the seconds until a retry. If it has no pause, it counts as one second, so that retries end."""
        pause = options.get("countdown")
        if not pause and (eta := options.get("eta")):
            pause = (maybe_make_aware(maybe_iso8601(eta)) - self.app.now()).total_seconds()
        elif pause is None:
            pause = self.default_retry_delay
        return float(pause) if pause and pause > 0 else 1.0


def _unwrap(result: Any) -> Any:
    return result_of(result) if isinstance(result, Answer) else result


def _is_in_transaction() -> bool:
    return any(map(find_blocks, connections.all(initialized_only=True)))


def _reject(reason: object) -> Any:
    """Return what to raise if a retry could not be sent. The work may depend on the present message alone."""
    if isinstance(reason, AttributeError | EncodeError | TypeError | ValueError):
        return Reject(reason, requeue=False)  # It is malformed, and would fail again.
    time.sleep(1)  # The broker delivers the message again at once.
    return Reject(reason, requeue=True)


_DEAD_LETTERED = ("x-death", "x-first-death-", "x-last-death-")
"""Celery delays messages for quorum queues by dead-lettering. With these headers, RabbitMQ drops a retry as a cycle."""

_SENT = "idempotency_retry"
"""The attribute of a task's request with the ``Retry`` that was sent, or with a ``Reject`` if that has failed."""

_KEPT_BACK = "idempotency_send"
"""The attribute of a task's request with the function that sends the message of its retry."""

_WAITED = "idempotency_waited"
"""The message header with the seconds that the task has waited for its key, without the time in a full queue."""

_PAUSED = "idempotency_paused"
"""The header with the seconds of all other pauses. A task that asks for a long one must still survive an outage."""

_CUT_OFF = "idempotency_cut_off"
"""The header with the number of runs that a limit of this package has cut off."""

_LONGEST_PAUSE = 600.0
"""Seconds between two retries of a task that waits for its key."""


def _fit_soft_limit(task: Any, app: Any) -> None:
    """Put the soft time limit below the hard one. Celery calls this after it has applied the project's annotations."""
    super(task, task).on_bound(app)
    if task.time_limit and not 0 < (task.soft_time_limit or 0) < task.time_limit:
        task.soft_time_limit = task.time_limit * SOFT_SHARE


_OPTIONS: dict[str, Any] = {
    "ignore_result": True,
    "acks_late": True,
    "reject_on_worker_lost": True,
    # An operation that hangs must not keep its worker. The next task does the rest.
    "time_limit": 20 * 60,
    # Otherwise the project's applies, which may interrupt a call of an operation that does not hang.
    "soft_time_limit": 0,
    "on_bound": classmethod(_fit_soft_limit),
}


# The last claim begins after a minute. A resolver without a time-out must not keep a process for long: the next sweep
# takes up another claim, and may hang in another process.
@shared_task(name="django_idempotency.tasks.sweep", **_OPTIONS | {"time_limit": 5 * 60})
def sweep(database: str | None = None, limit: int = 1000) -> dict[str, dict[str, int]]:
    """Resolve stale claims and send staged tasks for about a minute. With a backlog, it starts further tasks.

    :param database: one of DATABASES. None: all of them, one after the other.
    :param limit: the most claims to resolve on each database. In a worker, the default sets no limit. With another
        value, the task works alone.
    :returns: how many claims and tasks had each outcome, by database.
    :raises RuntimeError: a sweep failed on one of the databases. The others were swept.
    """
    if isinstance(database, int):
        from .compat.deprecation import warn

        warn("The limit as the first argument of sweep", "limit=...")
        database, limit = None, database
    databases = 1 if database else len(current().DATABASES)
    seconds = sweeping.START_NO_MORE_AFTER / databases
    return _on_each(database, lambda alias: dict(sweep_in_task(sweep, alias, limit=limit, seconds=seconds)))


@shared_task(name="django_idempotency.tasks.make_partitions", **_OPTIONS)
def make_partitions(database: str | None = None) -> dict[str, int]:
    """Create partitions ahead, on each database that has partitions.

    :param database: one of DATABASES. None: all of them, one after the other.
    :returns: how many were created, by database.
    :raises RuntimeError: this failed on one of the databases. The others have their partitions.
    """

    def make(alias: str) -> int | None:
        if not store_for(alias).partitioned:
            return None
        return len(coverage.make_ahead(alias).intervals)

    return {alias: made for alias, made in _on_each(database, make).items() if made is not None}


@shared_task(name="django_idempotency.tasks.prune", **_OPTIONS)
def prune(database: str | None = None) -> dict[str, dict[str, int]]:
    """Remove expired records. If the task is killed, the next one goes on.

    :param database: one of DATABASES. None: all of them, one after the other.
    :returns: by database, how many partitions had each outcome, or how many rows were deleted where there are no
        partitions. Nothing if another pruner is at work.
    :raises RuntimeError: pruning failed on one of the databases. The others were pruned.
    """

    def prune_one(alias: str) -> dict[str, int]:
        counted: Counter[str] = Counter()
        with suppress(pruning.AnotherPruner):
            for pruned in pruning.prune(alias):
                counted[pruned.outcome.value] += 1 if pruned.partition else pruned.rows
        return dict(counted)

    return _on_each(database, prune_one)


def _on_each(database: str | None, act: Callable[[str], _Result]) -> dict[str, _Result]:
    known: tuple[str, ...] = current().DATABASES
    if database is not None and database not in known:
        raise ValueError(
            f"{database!r} is not in IDEMPOTENCY['DATABASES']: {known}. Look at beat_schedule(databases=...)."
        )
    results, failed = {}, []
    for alias in known if database is None else (database,):
        try:
            with closed_again(connections[alias]):
                results[alias] = act(alias)
        except Exception as error:
            advice = advise_if_missing(error, alias)
            logger.exception("The task failed on %r.%s", alias, advice)
            failed.append(alias)
            drop_if_broken(connections[alias])
    if failed:
        raise RuntimeError(f"The task failed on {', '.join(failed)}; the log has the reason.")
    return results
