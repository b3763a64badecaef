"""Connect to the broker of a Celery app, and publish messages that it confirms."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from . import celery_messages
from .errors import BrokerUnreachable

if TYPE_CHECKING:  # At run time, this would take the import lock of queues.base before that of its package.
    from .queues.base import Producers

_SOCKET_TIMEOUT = 10.0
_REDIS = {"socket_timeout": _SOCKET_TIMEOUT, "socket_connect_timeout": _SOCKET_TIMEOUT}
# Without a confirmation, sending to RabbitMQ succeeds as soon as the socket has the message.
_AMQP = {"confirm_publish": True, "read_timeout": _SOCKET_TIMEOUT, "write_timeout": _SOCKET_TIMEOUT}


def publish(app: Any, publications: list[dict[str, Any]], producers: Producers) -> None:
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


def publish_copy(app: Any, publication: dict[str, Any], mark: str, producers: Producers) -> None:
    publish(app, [celery_messages.mark_as_copy(publication, mark)], producers)


def require_short_queue(app: Any, publication: dict[str, Any], _producers: Producers) -> None:
    producer = _connect(app)  # A connection that was idle may be closed.
    with producer.connection:
        if not celery_messages.is_queue_short(producer, publication):
            raise LookupError("The message may still be in its queue.")


def _connect(app: Any) -> Any:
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
