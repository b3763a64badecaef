"""Declared operations, and how to continue one that stopped half-way."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from .policy import IdempotencyPolicy
from .progress import Step
from .states import Record


@dataclass(frozen=True)
class Happened:
    """A resolver returns this if the other system has executed the call.

    :param result: the definitive answer of the other system.
    :param declined: the answer was a refusal. The operation goes on as if the call had raised ``Declined``.
    """

    result: Any
    declined: bool = False


@dataclass(frozen=True)
class DidNotHappen:
    """A resolver returns this if the other system does not know the call.

    The call may still arrive later, because its owner may have been suspended just before sending it. So the effect is
    reversed if the operation has a ``void``. Otherwise the call is sent again if the other system takes keys, and if it
    does not, a person decides.
    """


@dataclass(frozen=True)
class Unknown:
    """A resolver returns this if the other system cannot tell yet. The sweeper asks again later."""

    reason: str = "the other system does not know yet"


Resolution = Happened | DidNotHappen | Unknown
Resolver = Callable[[Record], Resolution]


@dataclass(frozen=True, eq=False)
class Definition:
    """An operation as it was declared. See :func:`django_idempotency.operations.operation` for the fields."""

    name: str
    function: Callable[..., Any]
    downstream_takes_keys: bool
    resolver: Resolver | None = field(repr=False)  # A partial would show its arguments, such as an API key.
    void: Callable[..., Any] | None = field(repr=False)
    call_timeout: timedelta
    downstream_retention: timedelta
    stale_after: timedelta
    policy: IdempotencyPolicy

    @property
    def needs_person(self) -> bool:
        """Whether only a person can find out what became of a call without an answer."""
        return not self.downstream_takes_keys and self.resolver is None and self.void is None

    @property
    def time_for_sweeper(self) -> timedelta:
        """How long after the end of a lease a sweeper has taken over. By default, one looks each minute."""
        return self.stale_after + timedelta(minutes=1)

    @property
    def last_resend(self) -> timedelta:
        """How long after its first attempt a call may be sent again: three quarters of ``downstream_retention``.

        If the other system has forgotten the key, sending it again has a second effect. The last quarter is for a
        person who decides.
        """
        return self.downstream_retention * 3 / 4


def may_send_again(definition: Definition, call: Step, *, now: float) -> bool:
    """Return ``True`` if a call without an answer can be sent again and has no second effect, ``False`` otherwise.

    :param now: the time by the same clock as ``call.started_at``.
    """
    return definition.downstream_takes_keys and not overdue(definition, call, now=now)


def overdue(definition: Definition, call: Step, *, now: float) -> bool:
    """Return ``True`` if the other system may soon forget the key of the call, ``False`` otherwise."""
    return time_until_overdue(definition, call, now=now) <= 0


def time_until_overdue(definition: Definition, call: Step, *, now: float) -> float:
    """Return the seconds until the call is overdue, or a negative number if it has been so for a while."""
    if call.started_at is None:
        return 0.0
    # A call from the future was sent while the clock was wrong, and nobody knows its age.
    return definition.last_resend.total_seconds() - abs(now - call.started_at)


registry: dict[str, Definition] = {}
"""The declared operations by name. Importing a module adds its operations."""


def register(definition: Definition) -> None:
    """:raises ValueError: another function has this name, and could resume the wrong record."""
    known = registry.get(definition.name)
    if known is not None and _origin(known) != _origin(definition):
        raise ValueError(f"Two operations are named {definition.name!r}: {_origin(known)} and {_origin(definition)}.")
    registry[definition.name] = definition


def _origin(definition: Definition) -> str:
    return f"{definition.function.__module__}.{definition.function.__qualname__}"
