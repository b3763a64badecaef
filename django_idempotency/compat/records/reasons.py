"""The causes of the reasons that releases up to 0.3 have stored. They have only a text, whose wording is now fixed."""

from __future__ import annotations

from django.db.models import Q, Value, When

from ...core.causes import Cause, Reason, note_killed_sweeps

_KILLED = ("the last sweep did not end", "the last two sweeps did not end", "the last three sweeps did not end")

# How a text begins, what else it contains, and its cause. The first match counts.
_WORDINGS = (
    ("the call ", " ended in ", Cause.NO_ANSWER),
    ("the call ", " was not executed", Cause.NOT_EXECUTED),
    ("the call ", " takes no keys", Cause.CANNOT_RESEND),
    ("the call ", " is too old to be reversed", Cause.CANNOT_RESEND),
    ("the call ", " does not list", Cause.CODE_CHANGED),
    ("the call may still arrive", "", Cause.NOT_KNOWN_YET),
    ("the other system does not know yet", "", Cause.NOT_KNOWN_YET),
    ("Stripe knows the key", "", Cause.CANNOT_RESEND),
    ("Recorded, and not reached", "", Cause.CODE_CHANGED),
    ("What was recorded does not fit", "", Cause.CODE_CHANGED),
    ("The key belongs to the operation", "", Cause.CODE_CHANGED),
    ("The step ", " was re", Cause.CODE_CHANGED),
    ("The call ", " was sent to the system", Cause.CODE_CHANGED),
    ("'", " has no void any more", Cause.CODE_CHANGED),
    ("no operation ", " is declared", Cause.CODE_CHANGED),
    ("the body_codec of ", "", Cause.CODE_CHANGED),
    ("this code does not know", "", Cause.CODE_CHANGED),
    ("the record does not fit", "", Cause.CODE_CHANGED),
    ("the record cannot be read", "", Cause.CODE_CHANGED),
    ("it is unknown whether the COMMIT", "", Cause.DATABASE),
    ("the connection to the database", "", Cause.DATABASE),
    ("the database has lost", "", Cause.DATABASE),
    ("no synchronous standby", "", Cause.DATABASE),
    ("OperationalError", "", Cause.DATABASE),
    ("the last ", " did not end", Cause.SWEEPER_KILLED),
    ("three sweepers in a row", "", Cause.SWEEPER_KILLED),
    ("the operation has begun", "", Cause.CODE_ERROR),
    ("the operation failed", "", Cause.CODE_ERROR),
    ("the other system refused a call", "", Cause.CODE_ERROR),
    ("the result of ", "", Cause.CODE_ERROR),
    ("the resolver's result", "", Cause.CODE_ERROR),
    ("a phase may go only", "", Cause.CODE_ERROR),
    ("an ATOMIC claim", "", Cause.CODE_ERROR),
    ("op.", "", Cause.CODE_ERROR),
)


def read_old_reason(text: str) -> Reason:
    """The bare name of an error has the cause OTHER: either the operation or its resolver may have raised it."""
    if text in _KILLED:
        return note_killed_sweeps(text, _KILLED.index(text) + 1)
    for beginning, part, cause in _WORDINGS:
        if text.startswith(beginning) and part in text:
            return Reason(text, cause)
    return Reason(text, Cause.OTHER)


def match_old_reasons() -> list[When]:
    """Return the same rules for a query."""
    cases = []
    for beginning, part, cause in _WORDINGS:
        matches = Q(held_reason__startswith=beginning)
        if part:
            matches &= Q(held_reason__contains=part)
        cases.append(When(matches, then=Value(cause.value)))
    return cases
