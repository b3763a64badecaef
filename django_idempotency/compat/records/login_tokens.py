"""Until format 6, ``by_credential`` named a caller by their token of django-rest-knox, and not only by their user."""

from __future__ import annotations

from collections.abc import Callable

from ...claims.claiming import database_for
from ...core.keys import record_id
from ...core.scope import build_scope
from ...http.plan import Plan
from ...scopes import names_login_tokens
from ...storage import store_for


def find_principal_of_token(plan: Plan, key: str, read_principal: Callable[[], str | None]) -> str | None:
    """Return the principal that the caller had then, if ``key`` has a record under it, or None."""
    before = names_login_tokens.set(True)
    try:
        principal = read_principal()  # The scope of the project may add something to the name, such as a tenant.
    finally:
        names_login_tokens.reset(before)
    if not principal:
        return None
    scope = build_scope(principal, plan.endpoint)
    return principal if store_for(database_for(plan.policy, scope)).find(record_id(scope, key)) else None
