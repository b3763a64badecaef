"""Connect to the broker of a Celery app, and publish messages that it confirms.

A message counts as sent once RabbitMQ has confirmed that a queue has it (``_connect`` turns confirmations on), or once
Redis has added it to a queue. These two are tested. By the source of kombu 5.7, it counts as sent on Amazon SQS when
``SendMessage`` has returned, and on Kafka and Google Pub/Sub as soon as the client library has it.

On RabbitMQ and Redis, a message that would reach no queue raises ``Unroutable``, and its row is kept until a queue is
bound to its route. Two such messages are not noticed, and are lost: one for a ``Broadcast`` queue to which no worker
listens, and one with a ``countdown`` for a quorum queue without its binding, because a delay queue confirms it.
"""

from contextlib import suppress
from typing import Any

from celery import Celery

from ...internals import celery
from ..errors import BrokerUnreachable, MayBeSent, Unroutable
from . import celery_messages
lazy from .base import Producers

_SOCKET_TIMEOUT = 10.0
_REDIS = {"socket_timeout": _SOCKET_TIMEOUT, "socket_connect_timeout": _SOCKET_TIMEOUT}
# Without a confirmation, sending to RabbitMQ succeeds as soon as the socket has the message.
_AMQP = {"confirm_publish": True, "read_timeout": _SOCKET_TIMEOUT, "write_timeout": _SOCKET_TIMEOUT}


def publish(app: Celery, publications: list[dict[str, Any]], producers: Producers) -> None:
    was_connected = app in producers
    if not was_connected:
        producers[app] = _connect(app)
    try:
        for publication in publications:
            celery_messages.publish(producers[app], publication, _SOCKET_TIMEOUT)
    except Exception:
        producers.pop(app).connection.collect()
        if not was_connected:
            raise
        # The broker may have closed a connection that was idle. A new one also declares a deleted queue again.
        publish(app, publications, producers)


def require_connection(app: Celery, producers: Producers) -> None:
    """Connect, or replace a connection that the broker has closed. A message that failed on it would be in doubt."""
    if app in producers:
        try:
            celery.ping(producers[app])
        except Exception:  # noqa: BLE001 - each transport has its own errors
            producers.pop(app).connection.collect()
    if app not in producers:
        producers[app] = _connect(app)


def publish_once(app: Celery, publications: list[dict[str, Any]], producers: Producers) -> None:
    """Publish a task, and then its events. Only the error ``MayBeSent`` means that the broker may have the task."""
    task, *events = publications
    require_connection(app, producers)
    producer = producers[app]
    try:
        arguments = celery_messages.prepare(producer, task, _SOCKET_TIMEOUT)
        try:
            producer.publish(**arguments)
        except Exception as error:
            if isinstance(error, Unroutable) or celery.is_refusal(error, arguments["exchange"]):
                raise
            raise MayBeSent from error
    except Exception:
        producers.pop(app).connection.collect()  # A new one also declares a deleted queue again.
        raise
    if events:
        with suppress(Exception):  # Events only inform monitors, so losing one does not fail the task.
            publish(app, events, producers)


def publish_copy(app: Celery, publication: dict[str, Any], expected_at: str, producers: Producers) -> None:
    publish(app, [celery_messages.mark_as_copy(publication, expected_at)], producers)


def require_short_queue(app: Celery, publication: dict[str, Any], _producers: Producers) -> None:
    producer = _connect(app)  # Connect anew, because the broker may have closed an idle connection.
    with producer.connection:
        if not celery_messages.is_queue_short(producer, publication):
            raise LookupError("The message may still be in its queue.")


def _connect(app: Celery) -> Any:
    """Return a producer on a new connection. Those of Celery's pool may lack confirmations and time limits."""
    connection = app.connection_for_write()
    connection.transport_options.update({"amqp": _AMQP, "redis": _REDIS}.get(connection.transport.driver_type, {}))
    try:
        connection.ensure_connection(max_retries=len(connection.alt), interval_start=0, interval_step=0)
    except Exception as error:
        connection.collect()
        raise BrokerUnreachable from error
    on_return = celery_messages.raise_unroutable if connection.transport.driver_type == "amqp" else None
    return app.amqp.Producer(connection, auto_declare=False, on_return=on_return)
