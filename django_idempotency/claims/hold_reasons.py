"""Why the key of an operation is held, and how that is worded in its record."""

from __future__ import annotations

from django.core.exceptions import ImproperlyConfigured

from ..core.errors import LoggableError, OutcomeUnknown, StoreUnavailable
from ..core.wording import visible
from ..storage.errors import error_class


class MisusedOperation(LoggableError, ImproperlyConfigured):
    """An operation, or the view around it, has a programming error."""


class UnansweredCall(LoggableError):
    """A call that did not return an answer."""

    def __init__(self, step: str, error: Exception) -> None:
        super().__init__(f"the call {step!r} ended in {describe(error)}")
        self.__cause__ = error


class UnexecutedCall(LoggableError):
    """A call that the other system has never executed. The next attempt is due after ``backoff`` seconds."""

    def __init__(self, step: str, error: Exception, backoff: float) -> None:
        super().__init__(f"the call {step!r} was not executed, and will be tried again")
        self.__cause__, self.backoff = error, backoff


class NotKnownYet(LoggableError):
    """The other system cannot tell yet what became of a call. It is asked again until its retention ends."""


class UnconfirmedCommit(LoggableError):
    """A COMMIT that may or may not have succeeded."""

    def __init__(self, what: str) -> None:
        super().__init__(f"it is unknown whether the COMMIT of {what} succeeded")


class LostConnection(LoggableError):
    def __init__(self) -> None:
        super().__init__("the connection to the database was lost between two steps")


class UnfinishedOperation(LoggableError):
    def __init__(self) -> None:
        super().__init__("the operation has begun and was not finished")


def describe(error: BaseException) -> str:
    """Return the reason that is recorded with a held key: a message of this package, or only the class of the error."""
    if isinstance(error, OutcomeUnknown | StoreUnavailable) and isinstance(error.__cause__, LoggableError):
        error = error.__cause__
    if not isinstance(error, LoggableError):
        return error_class(error)
    # The message may quote another system, with characters that the database refuses.
    return visible(str(error))
