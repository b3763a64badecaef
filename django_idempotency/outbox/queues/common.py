"""What the queues other than Celery share. A row has the name of the queue, a newline, and arguments for ``read``."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from importlib import import_module
from typing import Any

from msgspec import msgpack

from ...claims.claim import note_effect
from .. import deferring
from ..errors import BrokerUnreachable, MayBeSent
from .base import DeferredCall, DeferredMessage


def send_now(send: Callable[[], Any]) -> Any:
    result = send()
    note_effect()
    return result


def defer(queue: str, name: str, task_ids: Iterable[str], /, **arguments: Any) -> None:
    packed = queue.encode() + b"\n" + msgpack.encode(arguments)
    deferring.defer(DeferredCall(name, packed, partial(unpack, packed), frozenset(task_ids)))


def unpack(packed: bytes) -> DeferredMessage:
    queue, _, arguments = packed.partition(b"\n")
    read: Callable[..., DeferredMessage] = import_module(f".{queue.decode()}_deferred", __package__).read
    return read(**msgpack.decode(arguments))


def build_message(
    broker: object, task_id: str, ping: Callable[[], object], publish: Callable[[], object]
) -> DeferredMessage:
    def connect(_: object) -> None:
        try:
            ping()
        except Exception as error:
            raise BrokerUnreachable from error

    def send(producers: object) -> None:
        connect(producers)  # No error of ``publish`` says whether the broker has the message.
        try:
            publish()
        except Exception as error:
            raise MayBeSent from error

    return DeferredMessage(connect, send, broker, task_id)
