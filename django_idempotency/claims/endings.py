"""Decide what becomes of a key and of the view's writes after anything but a plain success, in ATOMIC and LEASED mode.

This module only decides. ``transactional.py`` gathers the facts and carries the decision out. An exception that nobody
turns into a response does not come here, because it always releases the key.

A *refusal* is a response such as 400, by which the view rejects the request without having crashed.

A refusal after a write is recorded with that write. A rollback would undo a count of wrong codes, and a release without
a rollback would let the retry write again.

After a deadlock or a serialization failure, the client gets 503 and retries, even if the view has caught the error and
returned 400. The package does not run the view again by itself, because that would repeat the view's calls to other
systems, which no rollback undoes.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from msgspec import Struct

from ..core.outcome_rules import Decision
from ..core.states import RecordedResponse
from ..transactions.writes import Written


class Action(Enum):
    SEAL = auto()
    """Record the response, and commit it with those writes of the view that have not been undone."""

    SEAL_UNTIL_CORRECTED = auto()
    """Record a refusal only because its view has written. A corrected request may take the key."""

    SEAL_PROVISIONALLY = auto()
    """Record the response to a form whose view has had no effect, until other content takes its key."""

    UNDO_AND_SEAL = auto()
    """Roll the writes back, because they cannot commit, and record the error response without them."""

    RELEASE = auto()
    """Roll back, and send the response without recording it. A retry runs the view again."""

    COMMIT_AND_RELEASE = auto()
    """Send the response without recording it, but keep writes such as those to the session."""

    REFUSE = auto()
    """Roll back, and send 500 instead of the response. The view has a bug, which a retry would meet again."""

    RETRY = auto()
    """Roll back, and send 503 instead of the response, so that the client tries again."""


class HandlerResult(NamedTuple):
    """The result of a view or a function.

    :param status: the status of the response, or 400 if it shows a form again because the input is wrong.
    :param record: returns what a retry will receive. It is called only if the outcome is sealed.
    :param exception: the exception that the response was made from, if any.
    :param judged_as: a status that decides instead of ``status`` whether the response is recorded.
    :param discard: closes the streams and files of the response. It is called if the response is not sent.
    :param may_have_saved: the client gets a status below 400, even if ``status`` is 400. Such a page with form errors
        may also tell the user that something was saved.
    :param is_refusal: the view has refused the request, as by a 4xx, and has not crashed.
    :param may_be_corrected: a request with other content may take the key of this refusal.
    :param is_stream: the response is a stream that ``record`` consumes, so it cannot be sent if ``record`` fails.
    :param action_without_writes: returns what to do instead of a seal if the handler has written nothing to a database.
    :param brings_new_key: the response is a form's page of errors, whose form has another key than the request.
    """

    status: int
    record: Callable[[], RecordedResponse]
    exception: BaseException | None = None
    judged_as: int | None = None
    discard: Callable[[], None] = lambda: None
    may_have_saved: bool = False
    is_refusal: bool = False
    may_be_corrected: bool = False
    is_stream: bool = False
    action_without_writes: Callable[[], Action] | None = None
    brings_new_key: bool = False


class TransactionHealth(Struct):
    """What has gone wrong with the transactions of a claim. Update it before a rollback makes Django forget."""

    had_operational_error: bool = False
    """A query has failed, as in a lock time-out. ``IntegrityError`` and ``DataError`` do not count."""

    connection_lost: bool = False
    """The server or the network has ended the connection."""

    closed_by_view: bool = False
    """The view has closed its own connection, so a retry would fail in the same way."""

    broken_by_view: bool = False
    """The view left the key's transaction unable to commit, so its writes were undone before the rendering."""

    marked_for_rollback: frozenset[str] = frozenset()
    """The aliases that Django would roll back without a key, as it does after an exception in the REST framework."""


class Facts(NamedTuple):
    """What is known once the view has its response."""

    rule: Decision
    """What the outcome rules of the policy say about the response."""

    status: int

    raised: bool
    """An exception handler made the response from an exception of the view."""

    may_have_saved: bool
    """The response is a page with form errors, which may also tell the user that something was saved."""

    keeps_writes: bool
    """The response is a refusal, and what the view wrote before it must stay, as it would without this package."""

    health: TransactionHealth

    key_alias: str

    broken_aliases: set[str]
    """The databases whose transaction can only roll back now."""

    find_writes: Callable[[], Written]
    """What the view has written. It is a function, because it may send a query."""

    has_fault: Callable[[], bool]
    """Whether the view has ended a transaction by hand, left an ``atomic()`` block open, or replaced its connection.

    It is asked only if needed: a fault that is found is remembered, though a streamed response may yet close its block.
    """

    may_be_corrected: bool = True
    """A request with other content may take the key of the refusal."""

    is_worth_a_replay: bool = False
    """The response is a page of errors with a new key, which a second click or a resubmission must get too."""

    is_made_up_for: bool = False
    """The exception handler has written and answered with a success, as when it creates a missing row."""

    @property
    def is_success(self) -> bool:
        return self.status < 400 and not self.raised

    @property
    def is_error(self) -> bool:
        """The response tells the client that the request has failed, so a rollback does not contradict it."""
        return self.status >= 400 and not self.may_have_saved

    @property
    def cannot_commit(self) -> bool:
        # After an exception, the REST framework marks the other databases for rollback. That does not hinder the seal.
        return self.key_alias in self.broken_aliases if self.raised else bool(self.broken_aliases)


def decide(facts: Facts) -> Action:
    """Return the action of the first rule that applies. Before any seal, the transactions are checked once more."""
    # The view may have turned the outage into a 400, which clients do not retry.
    if facts.health.connection_lost:
        return Action.RETRY

    # The client must not hear of writes that are rolled back.
    if _reports_lost_writes(facts):
        return Action.REFUSE

    # A 5xx, a temporary client error such as 429, or an error that the database may have caused.
    if _may_succeed_later(facts):
        return _decide_by_writes(facts)

    # A final error, but the transaction on another database is broken, or the rendering has broken the key's.
    if facts.cannot_commit and not facts.has_fault():
        return Action.UNDO_AND_SEAL

    # A final error such as 402.
    return Action.SEAL


def _reports_lost_writes(facts: Facts) -> bool:
    if facts.is_error or facts.raised:
        return False
    is_broken = facts.cannot_commit or facts.health.broken_by_view
    return (facts.is_success and is_broken) or facts.has_fault()


def _may_succeed_later(facts: Facts) -> bool:
    failed_after_database_error = facts.health.had_operational_error and (facts.is_error or facts.raised)
    return facts.rule is Decision.RELEASE or failed_after_database_error


def _decide_by_writes(facts: Facts) -> Action:
    """Release the key, unless the retry would then repeat a write that stays."""
    if facts.cannot_commit or (facts.is_error and not facts.keeps_writes):
        return Action.RELEASE
    if facts.is_made_up_for:
        return Action.SEAL
    written = facts.find_writes()
    if written is Written.EFFECT:
        # A response that is no error may report what the view has written, so nothing is left to correct.
        return Action.SEAL_UNTIL_CORRECTED if facts.keeps_writes and facts.may_be_corrected else Action.SEAL
    if facts.is_worth_a_replay and not facts.health.marked_for_rollback:
        return Action.SEAL_PROVISIONALLY
    # Incidental writes, such as those to the session, may be repeated by a retry, so they need no record.
    is_kept = written is Written.INCIDENTAL and (facts.keeps_writes or not facts.raised)
    return Action.COMMIT_AND_RELEASE if is_kept else Action.RELEASE
