"""Recognise a guest's retry even if their session was cycled or flushed since the first attempt."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.backends import db, signed_cookies
from django.db import router
from django.http import HttpRequest

from ...claims.claim import Claim
from ...claims.claiming import has_record
from ...core.scope import build_scope
from ...scopes import GUEST_NAME, name_guest, name_session
from ..plan import Plan

_FORMER_NAME = "_idempotency_former_name"


def delay_session_deletion(request: HttpRequest, claim: Claim) -> None:
    """If the view flushes or cycles the session, delete the old one only after the claim has ended.

    Before the commit, a duplicate would find neither the session nor the record, and would pass for a new visitor.
    """
    session = request.session
    if isinstance(session, signed_cookies.SessionStore):
        return
    if isinstance(session, db.SessionStore) and router.db_for_write(session.model) == claim.store.alias:
        return  # The deletion commits with the record.
    delete = session.delete

    def delete_later(session_key: str | None = None) -> None:
        if key := session_key or session.session_key:
            claim.after_end.append(partial(delete, key))

    for name, method in {"delete": delete_later, "adelete": sync_to_async(delete_later)}.items():
        setattr(session, name, method)
        claim.after_end.append(partial(vars(session).pop, name, None))


def keep_former_name(request: HttpRequest) -> None:
    """Note the name of a guest in their session, if the view has replaced it. A retry may have the new cookie.

    After ``flush()``, this begins a session. Otherwise the client would drop its cookie, and pass for a new visitor.
    """
    name = getattr(request.session, GUEST_NAME, None)
    if name and name != name_guest(request):
        request.session[_FORMER_NAME] = name


def find_former_principal(
    request: HttpRequest, plan: Plan, key: str, read_principal: Callable[[], str | None]
) -> str | None:
    """Return the principal that the guest had before, if ``key`` has a record under it, or None.

    Records are only created for valid sessions, so a forged cookie matches none.
    """
    session = request.session
    cookie = request.COOKIES.get(settings.SESSION_COOKIE_NAME)
    name = getattr(session, GUEST_NAME)
    former = None
    if name:
        former = session.get(_FORMER_NAME)
    elif cookie:
        former = name_session(cookie)
    if not former:
        return None
    setattr(session, GUEST_NAME, former)
    try:
        principal = read_principal()  # The scope of the project may add something to the name, such as a tenant.
    finally:
        setattr(session, GUEST_NAME, name)
    if not principal or not has_record(plan.policy, build_scope(principal, plan.endpoint), key):
        return None
    # SessionMiddleware deletes the cookie of an empty session, and the next retry needs it. A modified session would
    # replace the cookie that the first response has set.
    was_modified = session.modified
    session[_FORMER_NAME] = former
    session.modified = was_modified
    return principal
