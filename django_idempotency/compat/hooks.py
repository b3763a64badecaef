"""``get_idempotency_key(request)``, which has gained the argument ``policy``."""

from __future__ import annotations

from typing import Any

from ..conf import current
from ..core.deprecation import warn
from ..core.policy import IdempotencyPolicy, ResolvedPolicy

_POLICY = "_idempotency_policy_of_key"
_NEW = "get_idempotency_key(request, policy)"


def adapt_key_hook(cls: Any) -> None:
    """Let the override of a view class be called with a policy, and without one."""
    warn(f"{cls.__name__}.get_idempotency_key(request)", _NEW)
    own = vars(cls).get("get_idempotency_key")

    def get_idempotency_key(view: Any, request: Any, policy: ResolvedPolicy | None = None) -> Any:
        if policy is not None:
            setattr(view, _POLICY, policy)
        return own(view, request) if own else super(cls, view).get_idempotency_key(request)

    cls.get_idempotency_key = get_idempotency_key


def find_omitted_policy(view: Any) -> ResolvedPolicy:
    """Return the policy for a call without one, such as that of an old override by ``super()``."""
    warn("get_idempotency_key(request)", _NEW)
    return getattr(view, _POLICY, None) or current().resolve(view.idempotency_policy or IdempotencyPolicy())
