"""The errors of the outbox. They can be imported without Celery."""


class Unroutable(Exception):
    """The broker has no queue for the message, and would drop it."""


class BrokerUnreachable(Exception):
    """The broker refuses connections, or does not answer."""
