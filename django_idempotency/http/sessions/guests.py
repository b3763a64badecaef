"""Recognise a guest's retry even if their session was cycled or flushed since the first attempt.

A *guest* is a visitor who is not logged in. The scope ``by_user_or_session`` gives a guest a *name*, usually a hash of
the session key, and caches it in the attribute ``GUEST_NAME`` of the session. That name is part of the principal, the
owner of the key. If a checkout calls ``flush()`` or ``cycle_key()``, the name changes, so a retry must look for its
record under the guest's *former name*.
"""

from collections.abc import Callable
from functools import partial

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.backends import db, signed_cookies
from django.db import router
from django.http import HttpRequest

from ...claims.base import Claim
from ...claims.claim_or_replay import has_record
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
    """If the view has replaced the session, store the guest's former name in the new one, which a retry may send.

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
    former_name = _find_former_name(request)
    if not former_name:
        return None
    # Run the scope again as if the guest still had that name. The project's scope may add to it, such as a tenant.
    session = request.session
    name = getattr(session, GUEST_NAME)
    setattr(session, GUEST_NAME, former_name)
    try:
        principal = read_principal()
    finally:
        setattr(session, GUEST_NAME, name)
    if not principal or not has_record(plan.policy, build_scope(principal, plan.endpoint), key):
        return None
    return principal


def _find_former_name(request: HttpRequest) -> str | None:
    if getattr(request.session, GUEST_NAME):
        # The session is valid. If the first response has set its cookie, keep_former_name() has left the old name here.
        former_name: str | None = request.session.get(_FORMER_NAME)
        return former_name
    # There is no valid session. If the first response was lost, the client still sends the cookie of the deleted one.
    cookie = request.COOKIES.get(settings.SESSION_COOKIE_NAME)
    return name_session(cookie) if cookie else None


def keep_session_cookie(request: HttpRequest) -> None:
    """Keep SessionMiddleware from changing the cookie by which a guest was recognised, since the next retry needs it.

    It deletes the cookie of an empty session, and sets that of a modified one. So store a value, and hide the change.
    """
    session = request.session
    was_modified = session.modified
    session[_FORMER_NAME] = _find_former_name(request)
    session.modified = was_modified
