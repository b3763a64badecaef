"""The outcomes that are counted for each endpoint. Their values are stored and exported, so they never change."""

from __future__ import annotations

from enum import Enum

ENDPOINT_LENGTH = 255
"""Longer names of endpoints are cut off."""


class RequestOutcome(str, Enum):
    """What became of a request, of a sweep, or of a person's decision.

    Each request counts once when it arrives. If it owned its key and no response was recorded, it also counts as
    RELEASED, FENCED, HELD or UNAVAILABLE.
    """

    NEW = "new"
    """Its key was free, and it ran."""

    TAKEOVER = "takeover"
    """The lease of its key had expired. It took the key over, and ran or continued."""

    REPLAYED = "replayed"
    """It got the recorded response."""

    CONFLICT = "conflict"
    """409: the first request with its key is running, or its outcome is unknown."""

    MISMATCH = "mismatch"
    """422: the first request with its key had other content."""

    MISSING_KEY = "missing_key"
    """It had no key. It was refused, or ran unprotected if the policy does not require a key."""

    MALFORMED_KEY = "malformed_key"
    """400: its key, or the time at which it was first sent, was malformed."""

    REFUSED = "refused"
    """Its caller is anonymous, its signature is invalid, or its body cannot be compared with a retry."""

    LATE = "late"
    """It came so late that an earlier record may have expired. It was refused or ran, depending on ``refuse_late``."""

    NEARLY_LATE = "nearly_late"
    """It came in the last quarter of the retention of its record. It also counts with its own outcome."""

    UNAVAILABLE = "unavailable"
    """503: the database of the keys did not answer, or any database rolled the view back. If the request
    also counts as NEW, the view has run. A retry gets its outcome, or runs it again if it was rolled back.
    Also the 500 of a view that was silent for too long."""

    OBSERVED = "observed"
    """It had a key and ran unprotected, by the setting OBSERVE_ONLY."""

    ANONYMOUS = "anonymous"
    """It had a key and ran unprotected, because its caller is anonymous and the policy has ``allow_anonymous``."""

    LEFT_OUT = "left_out"
    """It had a key and ran unprotected, because ``protect()`` could not protect its view."""

    RELEASED = "released"
    """It was rolled back, and its key is free again."""

    FENCED = "fenced"
    """It had lost its lease, and was rolled back."""

    HELD = "held"
    """Its outcome is unknown. A sweeper or a person finds out."""

    GIVEN_UP = "given_up"
    """A call counted as declined, because no attempt was executed within ``give_up_after``."""

    SWEPT_RELEASED = "swept_released"
    """A sweeper found that nothing had happened, and released the key."""

    SWEPT_FINISHED = "swept_finished"
    """A sweeper finished the operation."""

    SWEPT_POSTPONED = "swept_postponed"
    """A sweeper could not find out the outcome. It tries again later."""

    SWEPT_NEEDS_REVIEW = "swept_needs_review"
    """A sweeper found that only a person can decide."""

    RESOLVED = "resolved"
    """A person recorded the outcome."""

    SWEEP = "sweep"
    """A sweep began. The alias of the database is in the place of the endpoint."""


def outcome_of(error: BaseException) -> RequestOutcome | None:
    """Return the outcome of a request that ended in ``error``. None for an error of the project."""
    declared = vars(type(error)).get("outcome")
    return declared if isinstance(declared, RequestOutcome) else None
