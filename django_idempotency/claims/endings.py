"""What becomes of a key and of the handler's writes, once the handler has a response.

The caller of ``Claim.finish`` names the ``Kind`` of the response. The outcome rules say whether it is *final*, as 201
and 402 are. Each mode then asks its ``decide_`` function at the end of this module, and carries out the ``Action``.
Most responses that are not final get theirs from ``TABLE``. Nothing here changes anything: a claim observes and acts.

A view may count a wrong code, and then answer 400. A rollback would undo the count, and a release without a rollback
would let the retry count again. So a refusal after a write is recorded with that write.

An exception that nobody turns into a response goes to ``Claim.abandon`` instead.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from ..core.outcome_rules import Decision, Ruling, has_status
from ..core.states import RecordedResponse
from ..transactions.writes import Written


class Kind(Enum):
    """What the handler has done. An exception is *masked* if the project answers it with a status below 400."""

    SUCCESS = auto()
    """It has returned a status below 400."""

    REFUSAL = auto()
    """It has rejected the request with a 4xx, returned or raised."""

    FAILURE = auto()
    """It has ended in a 5xx, or in a 4xx whose writes must not stay, as in a webhook or a function."""

    FORM_ERRORS = auto()
    """It has returned 200 with a page whose forms all have errors. The page may also say that something was saved."""

    MASKED_REFUSAL = auto()
    """It has raised an exception that stands for a 4xx, such as ``Http404``, or that leads to a page of form errors."""

    MASKED_OWN = auto()
    """It has raised an exception of the project, such as ``WrongPin``. That may also follow a success."""

    MASKED_CRASH = auto()
    """It has raised any other exception, or one whose writes must not stay."""


class SpecialKey(Enum):
    """These keys have a row of their own, which replaces that of each kind but FAILURE and MASKED_CRASH."""

    SINGLE_USE = auto()
    """The key takes no correction. That of a form is one, because a second click may differ from the first."""

    REPLACED = auto()
    """The response is a page of errors whose form has a new key. A customer may order under that key, go Back, and
    resubmit the old one. A fresh page would bring a third key, and so a second order, but a replay does not."""


class Action(Enum):
    SEAL = auto()
    """Record the response, and commit it with those writes of the view that have not been undone."""

    SEAL_UNTIL_CORRECTED = auto()
    """Record a refusal only because its view may have written. A corrected request may take the key."""

    SEAL_PROVISIONALLY = auto()
    """Record the response to a form whose view has had no effect, until other content takes its key."""

    RELEASE = auto()
    """Roll back, and send the response without recording it. A retry runs the view again."""

    COMMIT_AND_RELEASE = auto()
    """Send the response without recording it, but keep writes such as those to the session."""

    INTERRUPT = auto()
    """Send the response without recording it, and keep the key. A retry gets the problem ``interrupted``."""


class Row(NamedTuple):
    """The actions in ATOMIC and LEASED mode, by what is ``Written``, and the action in AT_MOST_ONCE mode."""

    nothing: Action
    incidental: Action
    effect: Action
    at_most_once: Action


_SEAL, _UNTIL_CORRECTED, _PROVISIONALLY = Action.SEAL, Action.SEAL_UNTIL_CORRECTED, Action.SEAL_PROVISIONALLY
_RELEASE, _COMMIT_RELEASE, _INTERRUPT = Action.RELEASE, Action.COMMIT_AND_RELEASE, Action.INTERRUPT

TABLE: frozendict[Kind | SpecialKey, Row] = frozendict({
    #                          nothing         incidental       effect            at_most_once
    Kind.SUCCESS:          Row(_RELEASE,       _COMMIT_RELEASE, _SEAL,            _SEAL),
    Kind.REFUSAL:          Row(_RELEASE,       _COMMIT_RELEASE, _UNTIL_CORRECTED, _UNTIL_CORRECTED),
    Kind.FAILURE:          Row(_RELEASE,       _RELEASE,        _RELEASE,         _INTERRUPT),
    Kind.FORM_ERRORS:      Row(_RELEASE,       _COMMIT_RELEASE, _UNTIL_CORRECTED, _UNTIL_CORRECTED),
    Kind.MASKED_REFUSAL:   Row(_RELEASE,       _COMMIT_RELEASE, _UNTIL_CORRECTED, _UNTIL_CORRECTED),
    Kind.MASKED_OWN:       Row(_RELEASE,       _COMMIT_RELEASE, _SEAL,            _SEAL),
    Kind.MASKED_CRASH:     Row(_RELEASE,       _RELEASE,        _SEAL,            _INTERRUPT),
    SpecialKey.SINGLE_USE: Row(_RELEASE,       _COMMIT_RELEASE, _SEAL,            _SEAL),
    SpecialKey.REPLACED:   Row(_PROVISIONALLY, _PROVISIONALLY,  _SEAL,            _SEAL),
})  # fmt: skip
"""The writes of a crash are undone first, so its effect is one that no rollback reaches, such as a sent task."""

KEPT_REFUSALS = frozenset({Kind.REFUSAL, Kind.FORM_ERRORS, Kind.MASKED_REFUSAL, Kind.MASKED_OWN})
"""The kinds of refusal whose writes stay."""


def as_not_kept(kind: Kind) -> Kind:
    """Return the kind that a refusal counts as if its writes should not stay, as under a rule that releases it."""
    match kind:
        case Kind.REFUSAL:
            return Kind.FAILURE
        case Kind.MASKED_REFUSAL | Kind.MASKED_OWN:
            return Kind.MASKED_CRASH
        case Kind.FORM_ERRORS:
            return Kind.SUCCESS  # The page may say that something was saved, so its writes stay all the same.
        case _:
            return kind


class IdlePage(Enum):
    """A page of a form's view that has written nothing, not even to the session. Its action replaces SEAL."""

    FORM = Action.SEAL_PROVISIONALLY
    EXPORT = Action.COMMIT_AND_RELEASE  # An admin action may stream from a cursor, which a rollback would close.


class HandlerResult(NamedTuple):
    """The result of a view or a function.

    :param status: the status of the response, or 400 if it shows a form again because the input is wrong.
    :param record: returns what a retry will receive. It is called only if the outcome is sealed.
    :param exception: the exception that the response was made from, if any.
    :param judged_as: a status that decides instead of ``status`` whether the response is final.
    :param discard: closes the streams and files of the response. It is called if the response is not sent.
    :param is_stream: the response is a stream that ``record`` consumes, so it cannot be sent if ``record`` fails.
    :param find_idle_page: is set for the page of a form's view. It returns None if the view has changed the session.
    """

    kind: Kind
    status: int
    record: Callable[[], RecordedResponse]
    exception: BaseException | None = None
    judged_as: int | None = None
    special_key: SpecialKey | None = None
    discard: Callable[[], None] = lambda: None
    is_stream: bool = False
    find_idle_page: Callable[[], IdlePage | None] | None = None

    @property
    def is_success(self) -> bool:
        return self.status < 400 and self.exception is None


def _find_row(kind: Kind, key: SpecialKey | None) -> Row:
    return TABLE[kind if key is None or kind in (Kind.FAILURE, Kind.MASKED_CRASH) else key]


# ATOMIC and LEASED mode. A claim asks the four functions below in this order.


class Facts(NamedTuple):
    """What a claim observes of its transactions. The defaults describe intact ones, in which nothing was written.

    Transactions can be broken, undone and faulty all at once. Project code changes them unseen, so store no facts.
    """

    is_broken: bool = False
    """They can only roll back, as after a deadlock that the view has caught, or after ``set_rollback(True)``."""

    is_undone: bool = False
    """The claim has rolled the view's writes back, but has kept the key. An error response can still be sealed."""

    is_faulty: Callable[[], bool] = lambda: False
    """The view has ended the claim's block by hand, left a block open, or replaced its connection. Nothing may commit.

    Ask this only where it decides: a fault is remembered, and an unread stream may yet close the block that it is in.
    """

    had_operational_error: bool = False
    """The database has reported something that may pass, such as a lock time-out."""

    has_failed_query: bool = False
    """A query has failed, and may have undone more than its own statement."""

    was_marked_for_rollback: bool = False
    """Without a key, Django would roll a transaction back. This stays true after the writes are undone."""

    find_written: Callable[[], Written] = lambda: Written.NOTHING
    """Ask this only where it decides, because it may send a query."""


class Ending(NamedTuple):
    """How a view has ended. This is settled before its writes are undone, because a rollback changes the facts."""

    result: HandlerResult
    decision: Decision
    kind: Kind
    key: SpecialKey | None
    is_made_up_for: bool
    """The view has raised, but an exception handler has written, and has answered with a status below 400."""

    @property
    def is_without_error(self) -> bool:
        """The view has raised nothing, and its client gets a status below 400, so it may believe in the writes."""
        return self.kind in (Kind.SUCCESS, Kind.FORM_ERRORS)


def classify_ending(
    result: HandlerResult, ruling: Ruling, facts: Facts, has_write_after_handler: Callable[[], bool]
) -> Ending:
    """Choose the row of ``TABLE``. A 400 that must be rolled back gets the row of a 500."""
    kind, key = result.kind, result.special_key
    # The view may have caught a deadlock, and answered 400. MariaDB has then silently rolled back its earlier writes,
    # so the later ones must go too. So must those of a 412, or of a 4xx that the project's rule releases.
    must_roll_back = ruling.forces_release or (facts.had_operational_error and facts.has_failed_query)
    if must_roll_back:
        kind = as_not_kept(kind)
    if key is SpecialKey.REPLACED and (must_roll_back or facts.was_marked_for_rollback):
        # A form's view has called set_rollback(True), say, and shows errors on a page with a new key. The row REPLACED
        # would record that page, and so commit. The row SINGLE_USE releases the key instead.
        key = SpecialKey.SINGLE_USE
    # An exception handler may catch DoesNotExist, create the missing row, and answer 200. That row must stay.
    is_made_up_for = result.exception is not None and result.status < 400 and has_write_after_handler()
    return Ending(result, ruling.decision, kind, key, is_made_up_for)


def must_undo_crash(ending: Ending, facts: Facts) -> bool:
    """Return whether the writes are undone before the decision. A crash may follow a debit without its credit."""
    is_crash = ending.result.exception is not None and ending.kind not in KEPT_REFUSALS
    if not is_crash or ending.is_made_up_for or facts.is_undone:
        return False
    is_released_anyway = ending.result.status >= 400 and ending.decision is Decision.RELEASE
    return not is_released_anyway


def decide_in_transaction(ending: Ending, facts: Facts) -> Action:
    """:param facts: as they are after the writes of a crash have been undone."""
    # The view may have caught a lock time-out, and answered 402. A retry can succeed, so that is not final.
    may_pass = facts.had_operational_error and not ending.is_without_error
    if ending.decision is Decision.SEAL and not may_pass:
        return Action.SEAL
    if facts.is_broken:
        return Action.RELEASE
    if ending.is_made_up_for:
        return Action.SEAL
    row = _find_row(ending.kind, ending.key)
    if row.nothing is row.incidental is row.effect:  # After a 500, the writes do not matter, so spare the query.
        return row.effect
    cells = {Written.NOTHING: row.nothing, Written.INCIDENTAL: row.incidental, Written.EFFECT: row.effect}
    return cells[facts.find_written()]


def must_undo_before_seal(action: Action, facts: Facts) -> bool:
    """Return whether the response is sealed without the view's writes, as a 409 after a failed query is."""
    return action is Action.SEAL and facts.is_broken and not facts.is_faulty()


# The other modes, in which no transaction of the claim is around the view.

_FAILURES = frozenset({408, *range(500, 600)})
"""A view has the whole request, so its 408 tells of a call to another system, as a 504 does."""


def decide_at_most_once(result: HandlerResult, ruling: Ruling) -> Action:
    """AT_MOST_ONCE mode. Nothing can be rolled back, so no rule releases the key."""
    if ruling.decision is Decision.SEAL:
        return Action.SEAL
    if result.kind is Kind.MASKED_CRASH and 300 <= result.status < 400:  # The project sends its user elsewhere.
        return Action.SEAL
    has_failed = has_status(_FAILURES, result.status, result.exception)
    return _find_row(Kind.FAILURE if has_failed else result.kind, result.special_key).at_most_once


def decide_before_first_step(result: HandlerResult, find_ruling: Callable[[], Ruling]) -> Action:
    """PHASED mode, if no operation has begun. Afterwards, the operation seals or holds the key.

    This mode does not watch the view's writes, so a page of errors is provisional even after one, unlike in ``TABLE``.

    :param find_ruling: calls the project's own rules, so it is asked only where it decides.
    """
    if result.special_key is SpecialKey.REPLACED and not find_ruling().forces_release:
        return Action.SEAL_PROVISIONALLY
    return Action.RELEASE
