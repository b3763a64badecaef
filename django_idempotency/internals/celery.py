"""Celery has no public way to retry without counting, to refuse an annotation, or to tell why a process exits."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from celery.contrib.django.task import DjangoTask
from celery.exceptions import WorkerShutdown, WorkerTerminate


class HookedTask(DjangoTask):  # type: ignore[misc]
    """The overrides of undocumented methods that ``IdempotentTask`` needs."""

    @classmethod
    def add_around(cls, attr: str, around: Any) -> None:
        """:raises TypeError: Celery would put the annotation in the place of the function's outermost decorator."""
        if attr == "run":
            raise TypeError(f'The annotation "@run" would remove @once from {cls.name}. Annotate "@__call__" instead.')
        super().add_around(attr, around)

    def signature_from_request(self, *args: Any, of_wait: dict[str, Any] | None = None, **options: Any) -> Any:
        """:param of_wait: options that count, whatever Celery or the backoff of a base class has chosen."""
        return super().signature_from_request(*args, **options | (of_wait or {}))


def retry_uncounted(task: HookedTask, retry: Callable[..., Any], **options: Any) -> Any:
    """Call ``retry`` without counting it. Otherwise, an outage of three seconds would use up ``max_retries=3``."""
    retries = task.request.retries
    task.request.retries = -1  # Celery adds one, and compares the sum with max_retries.
    try:
        return retry(**options, of_wait=hiding_options(task) | {"retries": retries})
    finally:
        task.request.retries = retries


def hiding_options(task: HookedTask) -> dict[str, Any]:
    """Return the options by which the caller has hidden arguments and result. Celery's retry would drop them."""
    given = vars(task.request)
    return {name: given[name] for name in ("argsrepr", "kwargsrepr", "ignore_result") if name in given}


def is_shutdown(error: BaseException) -> bool:
    """Return ``True`` if the worker is ending. After a signal, its pool exits with that number minus 256."""
    code = getattr(error, "code", None)
    return isinstance(error, WorkerShutdown | WorkerTerminate) or code in range(-255, -191)
