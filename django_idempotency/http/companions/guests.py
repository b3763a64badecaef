"""Recognise the retry of a guest whose session has got another key, or has ended, since the first attempt."""

from __future__ import annotations

from collections.abc import Callable

from django.conf import settings
from django.contrib.sessions.backends import signed_cookies
from django.http import HttpRequest

from ...claims.claiming import database_for
from ...core.keys import record_id
from ...core.scope import build_scope
from ...scopes import GUEST_NAME, name_session
from ...storage import store_for
from ..plan import Plan

_FORMER_NAME = "_idempotency_former_name"


def keep_former_name(request: HttpRequest) -> None:
    """Note the name of a guest in their session, if the view has changed its key. A retry may have the new cookie."""
    session = request.session
    name = getattr(session, GUEST_NAME, None)
    if name is None or isinstance(session, signed_cookies.SessionStore):
        return
    if session.session_key and name_session(session.session_key) != name:
        session[_FORMER_NAME] = name


def find_former_principal(
    request: HttpRequest, plan: Plan, key: str, read_principal: Callable[[], str | None]
) -> str | None:
    """Return the principal that the guest had before, if ``key`` has a record under it, or None.

    Only a valid session makes a record, so a cookie that is made up finds none.
    """
    session, cookie = request.session, request.COOKIES.get(settings.SESSION_COOKIE_NAME)
    name = getattr(session, GUEST_NAME)
    former = session.get(_FORMER_NAME) if name else cookie and name_session(cookie)
    if not former:
        return None
    setattr(session, GUEST_NAME, former)
    try:
        principal = read_principal()  # The scope of the project may add something to the name, such as a tenant.
    finally:
        setattr(session, GUEST_NAME, name)
    if not principal:
        return None
    scope = build_scope(principal, plan.endpoint)
    return principal if store_for(database_for(plan.policy, scope)).find(record_id(scope, key)) else None
