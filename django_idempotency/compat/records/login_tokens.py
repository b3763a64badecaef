"""Until format 6, ``by_credential`` named a caller by their token of django-rest-knox, and not only by their user."""

from __future__ import annotations

from collections.abc import Callable

from ...claims.claiming import has_record
from ...core.scope import build_scope
from ...http.plan import Plan
from ...scopes import names_login_tokens


def find_principal_of_token(plan: Plan, key: str, read_principal: Callable[[], str | None]) -> str | None:
    """Return the principal that the caller had then, if ``key`` has a record under it, or None."""
    before = names_login_tokens.set(True)
    try:
        principal = read_principal()  # The scope of the project may add something to the name, such as a tenant.
    finally:
        names_login_tokens.reset(before)
    if not principal or not has_record(plan.policy, build_scope(principal, plan.endpoint), key):
        return None
    return principal
