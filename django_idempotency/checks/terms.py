"""The protected views and their policies, which several checks need."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from types import ModuleType

from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, router

from ..conf import current
from ..core.policy import IdempotencyPolicy, ResolvedPolicy
from ..core.states import IdempotencyMode
from ..models import IdempotencyKey
from ..scopes import written_to
from .ids import found
from .inspection import plain
from .inspection.plain import Protection, ViewInUse

Terms = Sequence[tuple[str, ResolvedPolicy]]


def protections_of(views: Iterable[ViewInUse]) -> list[Protection]:
    frameworks = [each for each in (plain, drf_inspection(), ninja_inspection()) if each is not None]
    protections: dict[tuple[str, int], list[Protection]] = {}
    for view in views:
        for each in [each for framework in frameworks for each in framework.find_protections(view)]:
            # A view can have several URLs, and as_view() can give each of them another policy.
            known = protections.setdefault((each.view, each.identity), [])
            if all(each.policy != other.policy for other in known):
                known.append(each)
    return [each for known in protections.values() for each in known]


def drf_inspection() -> ModuleType | None:
    """Return ``inspection.drf``. None if nothing has imported REST framework, so that it need not be loaded."""
    if "rest_framework.views" not in sys.modules:
        return None
    from .inspection import drf

    return drf


def ninja_inspection() -> ModuleType | None:
    """Return ``inspection.ninja``. None if nothing has imported Django Ninja, or if its release is too old for us."""
    if "ninja.operation" not in sys.modules:
        return None
    try:
        from .inspection import ninja
    except ImportError:
        return None
    return ninja


def resolved(protection: Protection) -> ResolvedPolicy | str:
    """Return the policy with the settings filled in, or a message about what is wrong with it."""
    if not isinstance(protection.policy, IdempotencyPolicy):
        return f"idempotency_policy must be an IdempotencyPolicy or None, not {protection.policy!r}."
    try:
        return current().resolve(protection.policy)
    except ImproperlyConfigured as error:
        return str(error)


def terms_of(protections: Sequence[Protection]) -> Terms:
    """Return each protected view with its policy. If there is none yet, the settings stand for it."""
    named = [(protection.view, resolved(protection)) for protection in protections]
    sound = [(view, policy) for view, policy in named if isinstance(policy, ResolvedPolicy)]
    return sound or [("the settings", current().resolve(IdempotencyPolicy()))]


def alias_of(policy: ResolvedPolicy) -> str | None:
    """Return the database that keys go to under a policy, or None if only a request can tell."""
    if policy.using is not None:
        return None if callable(policy.using) else policy.using
    alias = written_to(IdempotencyKey)
    # A router that finds no tenant raises an error, or leaves the answer to Django.
    is_left_open = router.routers and alias == DEFAULT_DB_ALIAS and alias not in current().DATABASES
    return None if is_left_open else alias


def isolation(id: str, alias: str, level: str, terms: Terms) -> Iterator[CheckMessage]:
    """Check the isolation level of a database."""
    here = [(who, policy.mode) for who, policy in terms if alias_of(policy) in (alias, None)]
    atomic = [who for who, mode in here if mode is IdempotencyMode.ATOMIC]
    if atomic and level != "read committed":
        some = ", ".join(atomic[:3]) + (f" and {len(atomic) - 3} more" if len(atomic) > 3 else "")
        yield found(
            id,
            f"Transactions on {alias!r} are {level.upper()}. Under this level one key can be claimed twice, so claims "
            f"in ATOMIC mode get 503. The mode is ATOMIC for {some}.",
            "Use READ COMMITTED on this alias. Or use IdempotencyMode.LEASED. The whole view then has one snapshot, "
            "which can be older than its locks: see docs/explanation/limits.md.",
        )
