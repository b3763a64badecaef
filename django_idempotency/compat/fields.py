"""Former fields of the policy and of its rules."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from ..core.outcome_rules import RELEASED_STATUSES, Decision, OutcomeRules
from ..core.policy import IdempotencyPolicy, ResolvedPolicy
from .deprecation import warn


class FormerField(NamedTuple):
    translate: Callable[..., dict[str, Any]]
    """Turns the arguments of the class into those that it takes now."""
    read: Callable[[Any], object]


def _translate_operation(operation: str | None, **others: Any) -> dict[str, Any]:
    warn("The field operation of a policy", "endpoint")
    return others | {"endpoint": operation}


def _read_operation(policy: IdempotencyPolicy | ResolvedPolicy) -> str | None:
    warn("The field operation of a policy", "endpoint")
    return policy.endpoint


def _translate_release(release: Collection[int], **others: Any) -> dict[str, Any]:
    warn("OutcomeRules.release", "by_status")
    # It replaced the default statuses, so those that it leaves out are recorded.
    decisions = dict.fromkeys(RELEASED_STATUSES, Decision.SEAL) | dict.fromkeys(release, Decision.RELEASE)
    return others | {"by_status": {**decisions, **others.get("by_status", {})}}


def _read_release(rules: OutcomeRules) -> frozenset[int]:
    warn("OutcomeRules.release", "by_status")
    named = {*RELEASED_STATUSES, *rules.by_status}
    return frozenset(status for status in named if rules.by_status.get(status) is not Decision.SEAL)


FIELDS = {
    "operation": FormerField(_translate_operation, _read_operation),
    "release": FormerField(_translate_release, _read_release),
}
