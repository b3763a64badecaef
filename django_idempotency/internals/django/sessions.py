"""Tell SessionMiddleware what Django has no public way to say."""

from __future__ import annotations

import sys
import time

from django.conf import settings
from django.contrib.sessions.backends import cache
from django.contrib.sessions.backends.base import SessionBase, UpdateError
from django.contrib.sessions.middleware import SessionMiddleware


def read_anew(session: SessionBase) -> None:
    """Forget what was read. ``load()`` returns the stored values, but the session would keep the old ones."""
    vars(session).pop("_session_cache", None)


def allow_expiry(session: cache.SessionStore) -> None:
    """Let the cache drop an expired session. SessionMiddleware would take that for a logout elsewhere, and send 400."""
    save, expires = session.save, time.monotonic() + session.get_expiry_age() - 1  # The age is in whole seconds.

    def save_unless_expired(must_create: bool = False) -> None:
        try:
            save(must_create)
        except UpdateError:
            if time.monotonic() < expires:
                raise

    vars(session)["save"] = save_unless_expired


def prevent_saving(session: SessionBase) -> None:
    """Keep SessionMiddleware from saving the session and from sending its cookie, unless it is changed again.

    Under SESSION_SAVE_EVERY_REQUEST, it spares only a request without a session. The cookie of a duplicate could then
    undo a login or a logout. Other middleware must still find the session, and only the stack tells who asks.
    """
    session.modified, is_empty = False, session.is_empty

    def is_empty_if_changed() -> bool:
        # By the module, because Datadog replaces the code.
        if sys._getframe(1).f_globals.get("__name__") == SessionMiddleware.__module__ and not session.modified:
            raise AttributeError("SessionMiddleware takes this for a request without a session.")
        return is_empty()

    if settings.SESSION_SAVE_EVERY_REQUEST:
        vars(session)["is_empty"] = is_empty_if_changed
