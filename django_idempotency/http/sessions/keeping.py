"""Keep ``request.session`` correct after a rollback, a client's disconnect, or a duplicate request.

A duplicate loads the user and the session before it waits for the first request, so it does not see what that request
changes in them. A project's middleware that saves these outdated copies overwrites those changes. If a view fails after
``login()``, the old session cookie stays valid for the retry.
"""

from contextlib import AbstractContextManager, nullcontext, suppress
from copy import deepcopy
from typing import Any

from django.conf import settings
from django.contrib.auth import SESSION_KEY
from django.contrib.sessions.backends import cache, file, signed_cookies
from django.contrib.sessions.backends.base import CreateError, SessionBase
from django.contrib.sessions.backends.db import SessionStore
from django.core.handlers.asgi import ASGIRequest
from django.db import Error as DatabaseFailure, connections, router, transaction
from django.http import HttpRequest

from ...core.errors import (
    Held,
    InProgress,
    LeaseLost,
    OutcomeUnknown,
    StoreUnavailable,
    TransactionConflict,
    fails_whole_request,
)
from ...internals.django.db import cannot_commit
from ...internals.django.sessions import allow_expiry, prevent_saving, read_anew
from ...transactions.errors import transient_cause
lazy from ...storage.mariadb import give_way_to_backups


class SessionKeeper:
    """Decides when the session of a protected request is saved, and when it must not be."""

    def __init__(self, request: HttpRequest) -> None:
        self._request = request
        self._original: Any = None
        """The session as the handler got it. None before the handler, and once ``keep_login`` has dealt with it."""
        self._original_key: str | None = None
        self._original_data: dict[str, object] | None = None

    @property
    def _session(self) -> Any:
        # Authentication may replace it, such as by a session whose key is in a header.
        return getattr(self._request, "session", None)

    def after_claim(self, *, will_run: bool) -> None:
        if will_run:  # Remember the session key, to notice later whether the handler has changed it.
            self._original, self._original_key = self._session, getattr(self._session, "session_key", None)
        else:
            self._skip_saving()
            self._skip_saving_if_rolled_back()  # Claiming may have rolled back, as when a partition was missing.

    def remember_data(self) -> None:
        """Call this before the view, if its changes must be told from those of a middleware, such as a timestamp."""
        session = self._session
        if isinstance(session, SessionBase) and _may_be_changed(session):
            with suppress(TypeError):  # A value cannot be copied. The session then counts as changed.
                self._original_data = deepcopy(dict(session.items()))

    def is_changed_by_view(self) -> bool:
        session = self._session
        if session is not self._original or not isinstance(session, SessionBase):
            return True
        if session.session_key != self._original_key:
            return True
        return _may_be_changed(session) and dict(session.items()) != self._original_data

    def after_commit(self, status: int) -> None:
        self.keep_login(has_failed=status >= 500)
        if status < 500:
            self._save_before_disconnect()

    def after_error(self, error: BaseException) -> None:
        if fails_whole_request(error):
            self._skip_saving_if_rolled_back()
        if isinstance(error, LeaseLost | InProgress | Held):
            self._skip_saving()  # The client will retry, and needs the session as it was, such as with its cart.
        is_outage = isinstance(error, OutcomeUnknown | StoreUnavailable | TransactionConflict)
        if is_outage and isinstance(self._session, SessionBase) and not self._session.modified:
            prevent_saving(self._session)  # SessionMiddleware might fail to read it, and send 500.

    def keep_login(self, *, has_failed: bool) -> None:
        """Repeat what ``login()`` or ``logout()`` has done to the rows of sessions, if that was rolled back.

        If the row of a new session is missing, SessionMiddleware refuses the request, because it concludes that the
        user has logged out meanwhile. If the row of the old one is back, its cookie is valid again.

        :param has_failed: the response is a server error. It has no new cookie, so the retry of a login needs the old
            session.
        """
        session, self._original = self._original, None
        if _may_have_row(session) and session.session_key != self._original_key:
            # SessionMiddleware reports an outage itself. CreateError means that a replica did not have the row yet.
            with suppress(DatabaseFailure, CreateError):
                has_crashed_after_login = has_failed and SESSION_KEY in session
                if self._original_key is not None and not has_crashed_after_login:
                    session.delete(self._original_key)
                if isinstance(session, SessionStore) and _has_lost_row(session):
                    session.save(must_create=True)

    def save_with_effect(self, *, is_committed: bool) -> None:
        """Save the view's changes to a database-backed session, in the same transaction as the seal.

        SessionMiddleware does it again, but only after the hooks of ``on_commit``. The browser of somebody who has
        clicked twice gets the recorded response before that, and the next page would show the cart as it was.

        :param is_committed: the view has committed its writes itself, so the session is saved before the seal.
        """
        session = self._session
        # A rollback could not undo the save if a subclass also writes to a cache, or sessions use another database.
        is_due = type(session) is SessionStore and _may_be_changed(session) and session.session_key
        if not is_due:
            return
        alias = router.db_for_write(session.model)
        if is_committed or connections[alias].in_atomic_block:
            _save_unless_locked(session, alias)

    def _save_before_disconnect(self) -> None:
        """Save what the view has changed in the session, such as an empty cart. SessionMiddleware does it again.

        Under ASGI, Django stops the middleware of a request whose client hangs up, as a browser does at the second
        click. The second request gets the recorded response, so no view would change the session any more.
        """
        session = self._session
        may_disconnect = isinstance(self._request, ASGIRequest)
        # Not a new session, which has no key yet: after a hang-up, nobody would get its cookie.
        if may_disconnect and isinstance(session, SessionBase) and _may_be_changed(session) and session.session_key:
            with suppress(Exception):  # SessionMiddleware will hit the same error, and report it.
                if isinstance(session, cache.SessionStore):
                    allow_expiry(session)
                session.save()

    def _skip_saving(self) -> None:
        """Do not save the session as this request has read it.

        A duplicate has read the session before it waited for the first request, whose changes would be undone. Changes
        that are made from now on are added to the stored session.
        """
        session, cookie = self._session, settings.SESSION_COOKIE_NAME
        # If a login has just begun the session, its key is not that of the cookie, and it must be saved.
        if isinstance(session, SessionBase) and session.session_key == self._request.COOKIES.get(cookie):
            read_anew(session)
            prevent_saving(session)

    def _skip_saving_if_rolled_back(self) -> None:
        """Do not save a session that was created before the view ran, and was rolled back with the whole request.

        SessionMiddleware would send 400 instead of our response, and the client would not repeat the request.
        """
        session = self._session
        with suppress(DatabaseFailure):  # SessionMiddleware will hit the same error, and report it.
            if isinstance(session, SessionStore) and session.modified and _has_lost_row(session):
                prevent_saving(session)


def _may_be_changed(session: SessionBase) -> bool:
    # With this setting, a view may change a value in place, which the session does not notice.
    return session.modified or (settings.SESSION_SAVE_EVERY_REQUEST and session.accessed)


def _save_unless_locked(session: SessionStore, alias: str) -> None:
    """Do not wait for another request that has saved the session: it may wait for a row that the view has changed.

    :raises django.db.Error: a transient error broke the transaction. Other errors are left to SessionMiddleware.
    """
    row = session.model.objects.filter(pk=session.session_key).values("pk")
    try:
        with transaction.atomic(using=alias), _giving_way_to_backups(alias):
            # Under a stricter isolation level, a needless write would conflict with those of other requests.
            is_changed = session.modified or SessionStore(session.session_key).load() != dict(session.items())
            if is_changed and row.select_for_update(skip_locked=True):
                session.save()
    except Exception as error:
        if transient_cause(error) and cannot_commit(connections[alias]):
            raise


def _may_have_row(session: object) -> bool:
    # The engine of django-user-sessions keeps rows, and does not inherit from Django's engine for that.
    without_rows = (cache.SessionStore, file.SessionStore, signed_cookies.SessionStore)
    return isinstance(session, SessionBase) and not isinstance(session, without_rows)


def _has_lost_row(session: SessionStore) -> bool:
    # Not by session.exists(), which may find it in a cache, or miss it on a replica.
    key = session.session_key
    rows = session.model.objects.using(router.db_for_write(session.model))
    return key is not None and not rows.filter(session_key=key).exists()


def _giving_way_to_backups(alias: str) -> AbstractContextManager[object]:
    if connections[alias].vendor != "mysql":
        return nullcontext()
    return connections[alias].execute_wrapper(give_way_to_backups)
