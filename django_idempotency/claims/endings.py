"""What becomes of a key and of the handler's writes, once the handler has a response.

The caller of ``Claim.finish`` names the ``Kind`` of the response. The outcome rules say whether it is *final*, as 201
and 402 are. A final response is recorded. For any other, ``TABLE`` has the ``Action``, which the claim carries out.
Before it reads the table, each mode deals with what only it can meet, such as a broken transaction.

A view may count a wrong code, and then answer 400. A rollback would undo the count, and a release without a rollback
would let the retry count again. So a refusal after a write is recorded with that write.

An exception that nobody turns into a response goes to ``Claim.abandon`` instead. PHASED mode needs no table either,
because the operation seals or holds the key. Before its first step, only a ``REPLACED`` key is sealed, provisionally.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from ..core.states import RecordedResponse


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

KEPT_REFUSALS = frozendict({
    Kind.REFUSAL: Kind.FAILURE,
    Kind.FORM_ERRORS: Kind.SUCCESS,  # The page may say that something was saved, so its writes stay all the same.
    Kind.MASKED_REFUSAL: Kind.MASKED_CRASH,
    Kind.MASKED_OWN: Kind.MASKED_CRASH,
})  # fmt: skip
"""The refusals whose writes stay, each with its kind where they should not, as under a rule that releases it."""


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


def find_row(kind: Kind, key: SpecialKey | None) -> Row:
    return TABLE[kind if key is None or kind in (Kind.FAILURE, Kind.MASKED_CRASH) else key]
