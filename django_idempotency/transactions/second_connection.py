"""The connection on which a claim commits while the transaction of its request stays open.

Behind a pooler, each request may hold one connection to the server and wait for another, so that none goes on. A wait
that lasts too long is therefore ended by breaking a connection. Until a probe is answered, that is the second one.
From then on it is the request's own, whose end frees its locks and its place in the pool. The claim itself is never
cut off: it might have committed, and its key would be interrupted although the view never ran.

Each claim opens a new connection. One that was kept would outlive its request under ASGI, be shared with forked
children, and still have the tenant of an earlier request.
"""

from collections.abc import Iterator
from contextlib import closing, nullcontext
from contextvars import ContextVar
from random import uniform

from django.db import Error as DatabaseFailure, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from ..core.contexts import contextmanager
from ..core.errors import StoreUnavailable
from .connecting import copy_connection, find_second_address, replaced_connection
from .cutting_off import LONGEST_WAIT, Countdown, CutOff, cut_off_after
from .errors import error_class, is_connection_failure

_WAIT_IN_SHARED_POOL = (1.0, 1.5)
"""The range of seconds for the probe if SECOND_CONNECTION has no address. The requests do not all give up at once, so
some can use what the first gives up. It is short, because each transaction of each request may queue for that long."""

# A standby or a copy has the same names and ids as its primary, but has started at another time. The id of the table
# differs if another role has another search_path.
_IDENTITY = {
    "postgresql": "SELECT extract(epoch FROM pg_postmaster_start_time())::text, current_database(), "
    "to_regclass('idempotency_key')::oid",
    "mysql": "SELECT @@hostname, @@port, @@datadir, @@server_id, DATABASE()",
}

_timer: ContextVar[Countdown | None] = ContextVar("django_idempotency_second_connection_timer", default=None)
"""The timer that breaks the request's own connection, while the request claims on a second one."""

suspended_connection: ContextVar[BaseDatabaseWrapper | None] = ContextVar("django_idempotency_suspended", default=None)
"""The request's own connection, whose transaction keeps its locks while the request claims on a second one."""


class NoSecondConnection(StoreUnavailable):
    """The view must not run. The reason names the way out."""


@contextmanager
def second_connection(alias: str, max_wait: float = 0.0) -> Iterator[BaseDatabaseWrapper]:
    """Provide a new connection that has just answered, and close it at the end.

    :param max_wait: the seconds for which one try to claim may wait for a lock.
    :raises NoSecondConnection: it has not answered, or leads to another database. Or the block has taken so long that
        the request's own connection was broken, and the caller must give up the claim that it has made there.
    """
    own, address = connections[alias], find_second_address(alias)
    second = copy_connection(own, address)
    options = second.settings_dict["OPTIONS"]
    options["connect_timeout"] = min(int(options["connect_timeout"] or 0) or LONGEST_WAIT, LONGEST_WAIT)
    with closing(second):
        _probe(own, second, has_address=bool(address))
        limit = nullcontext() if address else cut_off_after(LONGEST_WAIT + max_wait, own)
        try:
            with limit as timer, _timer.set(timer), suspended_connection.set(own):
                yield second
        except CutOff as error:
            raise _explain(alias, error) from error


def note_progress() -> None:
    """Give a claim on a second connection its time anew, so that a duplicate can keep trying. Otherwise, do nothing.

    :raises StoreUnavailable: it is too late, because the request's own connection is broken.
    """
    if timer := _timer.get():
        timer.restart()
        if timer.has_cut:
            raise StoreUnavailable("the request has ended its own connection")


def _probe(own: BaseDatabaseWrapper, second: BaseDatabaseWrapper, *, has_address: bool) -> None:
    question = _IDENTITY[own.vendor] if has_address else "SELECT 1"
    try:
        expected = _ask(own, question) if has_address else None
    except DatabaseFailure as error:
        raise NoSecondConnection(f"the request's own connection has failed: {_describe(error)}.") from error
    wait = LONGEST_WAIT if has_address else uniform(*_WAIT_IN_SHARED_POOL)  # noqa: S311 - no secret
    try:
        # A receiver of connection_created may use the ORM, whose queries must then go to the new connection.
        with replaced_connection(own.alias, lambda _: nullcontext(second)), cut_off_after(wait, second):
            answer = _ask(second, question)
    except (DatabaseFailure, CutOff) as error:
        raise _explain(own.alias, error) from error
    if has_address and answer != expected:
        raise NoSecondConnection(
            f"{_name_setting(own.alias)} leads to a standby, or to another database or schema than its alias."
        )


def _ask(connection: BaseDatabaseWrapper, question: str) -> object:
    with connection.cursor() as cursor:
        cursor.execute(question)
        return cursor.fetchone()


def _explain(alias: str, error: Exception) -> NoSecondConnection:
    setting = _name_setting(alias)
    if find_second_address(alias):
        advice = f"Check the address in {setting}, and the size of its pool."
    else:
        advice = f"If requests hold all connections of a pooler or the server, set another address in {setting}."
    return NoSecondConnection(f"the claim needs a second connection to {alias!r}: {_describe(error)}. {advice}")


def _name_setting(alias: str) -> str:
    return f"IDEMPOTENCY['SECOND_CONNECTION'][{alias!r}]"


def _describe(error: Exception) -> str:
    """Only the messages of connection errors are sure to quote no row."""
    if isinstance(error, CutOff):
        return "it has not answered in time"
    return f"{error_class(error)}: {error}".strip() if is_connection_failure(error) else error_class(error)
