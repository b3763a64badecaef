"""The answer of an operation and its response, a refusal by another system, and the errors that stop an operation."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from ..core.errors import LoggableError, NeedsReview, without_arguments
from ..core.policy import ResolvedPolicy
from ..core.states import RecordedResponse

WITHOUT_CONTENT = frozenset({204, 205, 304})
"""The statuses of responses that have no body."""


@dataclass(frozen=True)
class Answer:
    """The result of a finished operation. ``data`` is as it was recorded."""

    status: int
    data: Any = field(repr=False)  # Error reports show the variables of each frame.
    replayed: bool = False


def result_of(answer: Answer) -> Any:
    """Return the data of an answer to a caller who does not see its status.

    :raises Declined: the answer is a refusal.
    """
    if answer.status >= 400:
        raise Declined(answer.data)
    return answer.data


def as_response(status: int, data: Any, headers: Sequence[tuple[str, str]] = ()) -> RecordedResponse:
    """Return the response that has ``data`` as its body, in JSON."""
    if status in WITHOUT_CONTENT:
        return RecordedResponse(status, tuple(headers), b"")
    body = json.dumps(data, separators=(",", ":")).encode()
    return RecordedResponse(status, (("Content-Type", "application/json"), *headers), body)


def pack_response(response: RecordedResponse, policy: ResolvedPolicy) -> RecordedResponse:
    """Return the response with its body as ``policy`` stores it."""
    try:
        return policy.pack(response)
    except Exception as error:  # noqa: BLE001 - that of the codec, raised again
        raise without_arguments(error) from None


class Declined(Exception):
    """The other system refused for good. Raise it in the function of a call.

    It is recorded, and each later run raises it again, so that the operation takes the same way. Catch it there, and
    finish with a refusal. Otherwise the key needs review.

    :param result: the answer of the other system, as JSON.
    """

    def __init__(self, result: Any = None) -> None:
        super().__init__(result)
        self.result = result

    # Logs show these two, and the result may be confidential. It stays in ``args``, from which Celery copies an error.
    def __str__(self) -> str:
        return "The answer was a refusal. It is in the attribute `result`."

    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"


class CallInTransaction(LoggableError, RuntimeError):
    """A call to another system was made inside a transaction, whose rollback would undo the record of the call."""


class MisusedOperation(LoggableError, ImproperlyConfigured):
    """An operation, or the view around it, has a mistake."""


class MayNotSendAgain(NeedsReview, RuntimeError):
    """A call may have taken effect, and sending it again could lead to a second effect."""


class OperationChanged(NeedsReview, RuntimeError):
    """The record of an operation does not fit the code that is deployed now. The key is held and needs review."""
