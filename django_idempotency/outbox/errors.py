"""The errors of the outbox. They can be imported without Celery."""

from ..transactions.errors import error_class


class Unroutable(Exception):
    """The broker has no queue for the message, and would drop it."""


class BrokerUnreachable(Exception):
    """The broker refuses connections or all messages, or does not answer."""


class MayBeSent(Exception):
    """The broker may have got the message, but has not confirmed it."""


def describe_failure(error: Exception) -> str:
    """Describe an error by class names only, because its text may quote arguments, or the password of the broker."""
    return type(error).__name__ + (f" ({error_class(error)})" if error.__cause__ else "")
