"""Turn a failure of the database under a claim into the refusal that its client gets, such as a 503.

Each ``require_`` or ``refuse_`` function either returns, and the original error or response stands, or raises the
refusal. Before it raises, it sets ``claim.ended``, which is the outcome that the claim reports. None rolls back.
"""

import logging
from typing import Any

from django.db import Error as DatabaseFailure, connections

from ..core.errors import InProgress, SilentTooLong, TransactionConflict
from ..core.request_outcomes import RequestOutcome
from ..transactions.errors import (
    find_first_failure,
    is_in_broken_transaction,
    may_be_idle_timeout,
    may_hide_outage,
    transient_cause,
)
from .base import Claim
lazy from ..core.wording import spell_duration

logger = logging.getLogger("django_idempotency")


def require_connection(claim: Claim, error: BaseException | None = None) -> None:
    """:raises TransactionConflict: the connection was lost while the view ran. The view's ``error`` is logged."""
    if claim.health.connection_lost:
        _refuse_if_idle_too_long(claim, error)
        logger.warning("%s: the session of the database has ended, and the view went on.", claim.row.id, exc_info=error)
        claim.ended = RequestOutcome.UNAVAILABLE
        raise TransactionConflict


def refuse_if_race_lost(claim: Claim, error: BaseException) -> None:
    """:raises InProgress: ``error`` means that a request on another Galera node won the race for the key."""
    if claim.store.has_lost_race(claim.row, error):
        claim.ended = RequestOutcome.CONFLICT
        raise InProgress from error


def refuse_if_transient(claim: Claim, error: BaseException) -> None:
    """:raises TransactionConflict: the view raised a temporary database error, so a retry can succeed."""
    # After a deadlock we do not run the view again ourselves, because that would repeat its calls to other systems.
    refuse_if_race_lost(claim, error)
    first = find_first_failure(error)
    is_raw = is_raw_driver_error(claim, error)
    is_database_error = is_raw or isinstance(error, DatabaseFailure)
    why = transient_cause(first) if is_database_error else None
    if why:
        if may_be_idle_timeout(first):
            _refuse_if_idle_too_long(claim, error)
        # The exception becomes a 503, so log it for error trackers. Its traceback shows the query, which may time out
        # again in every retry.
        logger.error("%s was rolled back by the database: %s.", claim.row.id, why, exc_info=error)
        claim.ended = RequestOutcome.UNAVAILABLE
        raise TransactionConflict from error
    # Only the errors below become a 503 if the connection is lost. Any other error propagates, because a 503 would hide
    # a bug that kills the connection every time, such as a row that is too large.
    if is_raw or is_in_broken_transaction(error) or may_hide_outage(error):
        require_connection(claim, error)


def _refuse_if_idle_too_long(claim: Claim, error: BaseException | None) -> None:
    """:raises SilentTooLong: the connection was probably closed by the idle timeout that we set."""
    if limit := claim.find_elapsed_silence_limit():
        reason = f"its session has ended, as it does after {spell_duration(limit)} without a statement"
        reason = f"{reason}. To allow more, raise IDEMPOTENCY['RENEWAL_CAP']"
        logger.error("%s was rolled back by the database: %s.", claim.row.id, reason, exc_info=error)
        claim.ended = RequestOutcome.UNAVAILABLE
        raise SilentTooLong(reason) from error


def is_raw_driver_error(claim: Claim, error: BaseException | None) -> bool:
    """Return whether ``error`` is a database error that Django has not wrapped, as from psycopg's ``copy()``."""
    connection: Any = connections[claim.store.alias]
    return isinstance(error, connection.Database.Error)
