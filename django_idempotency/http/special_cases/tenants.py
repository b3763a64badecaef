"""Notice from requests that a project may have tenants, which the scope of its keys does not tell apart."""

from __future__ import annotations

from django.conf import settings
from django.http import HttpRequest

from ...claims.keyed_request import KeyedRequest
from ...core.scope import escape_principal
from ...notices import warn_once
from ...scopes import by_credential, by_user_or_session
from ..plan import Plan

ADVICE = (
    "Set IDEMPOTENCY['SCOPE'] to a callable(request) -> str that returns tenant and user, or refuse keys from "
    "another host by FingerprintRules(headers=['Host'])."
)

_CHECK = "django_idempotency.W042"
"""It says the same where the settings show it, so one entry silences both."""


def warn_if_tenants_share_keys(plan: Plan, request: HttpRequest, keyed: KeyedRequest) -> None:
    if getattr(request, "tenant", None) is None:  # Several hosts prove nothing: they may be aliases.
        return
    if keyed.content.headers:  # A header may name the tenant.
        return
    if _CHECK not in settings.SILENCED_SYSTEM_CHECKS and _has_generic_scope(plan, keyed):
        warn_once(
            plan.endpoint,
            "%s gets requests with request.tenant, and the scope of its keys names only the caller. "
            "A user of two tenants could get the "
            "response of the wrong one. %s If there are no tenants, or the URL or the fingerprint names them, add %r "
            "to SILENCED_SYSTEM_CHECKS.",
            plan.endpoint,
            ADVICE,
            _CHECK,
        )


def _has_generic_scope(plan: Plan, keyed: KeyedRequest) -> bool:
    if plan.policy.scope in (by_credential, by_user_or_session):
        return True
    # A view can override the scope or the fingerprint by a hook, so compare the results.
    user = escape_principal(str(keyed.content.principal))
    return keyed.scope.startswith(f"{user} ")
