"""A *mark* is what ``@idempotent`` leaves on a handler: the fields by which it overrides the view's policy.

``@idempotent`` protects nothing by itself. The mixin applies the mark to each request. If the mixin has not, the
handler refuses to run.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from rest_framework.request import Request

from ..core.policy import UNSAFE_METHODS, IdempotencyPolicy
from ..http.validation import find_inherited


class Mark:
    """Marks are compared by identity, so two handlers with equal policies have different marks."""

    def __init__(self, policy: IdempotencyPolicy) -> None:
        self.policy = policy

    def override(self, base: IdempotencyPolicy | None) -> IdempotencyPolicy:
        """Return the policy of the view with the fields that the mark sets.

        Unless the mark names HTTP methods, it covers all unsafe ones, or only the view's if the view has ``verify``.
        """
        base = base or _NO_POLICY
        overridden: IdempotencyPolicy | None = base.derived.get(self)
        if overridden is None:
            usual = UNSAFE_METHODS if base.verify is None else base.methods
            methods = IdempotencyPolicy(methods=self.policy.methods or usual)
            overridden = base.derived[self] = base.overridden(self.policy).overridden(methods)
        return overridden


_NO_POLICY = IdempotencyPolicy()
APPLIED_MARKS = "_idempotency_marks_in_force"
"""The attribute of a request with the marks that were applied to it, for ``require_mark_applied``."""


def mark_of(handler: object) -> Mark | None:
    mark = getattr(handler, "idempotency_mark", None)
    return mark if isinstance(mark, Mark) else None


# In the generic views of the REST framework, each handler on the left calls the one on the right.
_CALLED_BY = {
    "post": "create", "put": "update", "patch": "partial_update", "partial_update": "update", "delete": "destroy",
}  # fmt: skip
_FRAMEWORK = ("rest_framework.generics", "rest_framework.mixins")


def find_called(cls: type, name: str) -> Iterator[Any]:
    """Yield the handler ``name``, and the handlers that it calls by ``super()`` and in the REST framework."""
    while hasattr(cls, name):
        yield from find_inherited(cls.__mro__, name)
        name = _CALLED_BY.get(name, "")


@lru_cache(maxsize=1024)
def find_marks(cls: type, name: str) -> tuple[Mark, ...]:
    """Return the marks of the handler ``name`` and of those that it calls. The policy of the first one counts.

    The handler may call the one that it overrides. Also, a mark on ``update`` counts for ``partial_update``, which
    calls it in the REST framework.
    """
    handler = getattr(cls, name, None)
    called = find_marks(cls, _CALLED_BY[name]) if name in _CALLED_BY else ()
    if mark_of(handler) is None:
        return called if getattr(handler, "__module__", None) in _FRAMEWORK else ()
    own = (mark_of(vars(base).get(name)) for base in cls.__mro__)
    return (*(mark for mark in own if mark is not None), *called)


def require_mark_applied(arguments: tuple[Any, ...], mark: Mark, name: str) -> None:
    """Check, before the handler runs, that the mixin has applied the handler's mark to this request."""
    if any(isinstance(argument, Request) and mark in getattr(argument, APPLIED_MARKS, ()) for argument in arguments):
        return
    raise ImproperlyConfigured(
        f"@idempotent on {name} is not in force, so the handler was not run. The view class needs IdempotencyMixin "
        "before its base classes; decorators above @idempotent must keep attributes (functools.wraps); "
        "on a function, @idempotent goes above @api_view; a method that calls a marked one needs a mark of its own. "
        "A view without the REST framework takes @idempotent_view instead."
    )
