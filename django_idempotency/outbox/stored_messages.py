"""The column ``StagedTask.message``: a line with the tenant's schemas, and then what the queue has packed."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import cast
from uuid import UUID

from ..conf import current
from ..models import StagedTask
from ..storage.encryption import decrypt, encrypt
from ..storage.tenants import call_in_schemas
from . import staged_tasks
from .queues import unpack
from .queues.base import DeferredMessage, Message, UnbuiltMessage


def encode_message(schemas: bytes, packed: bytes, staged_id: UUID) -> bytes:
    """Encrypt only with ``ENCRYPTION_KEYS``, because a staged task must still be sent after SECRET_KEY is replaced."""
    message = schemas + b"\n" + packed
    return encrypt(message, bound_to=str(staged_id)) if current().ENCRYPTION_KEYS else message


def encode_deferred_message(packed: bytes, staged_id: UUID) -> bytes:
    """Always encrypt: the caller of ``delay()`` expects no row, and may pass a token. Sending it needs no tenant."""
    return encrypt(b"{}\n" + packed, bound_to=str(staged_id))


def _decode_message(row: StagedTask) -> tuple[bytes, bytes]:
    schemas, _, packed = decrypt(bytes(row.message), bound_to=str(row.pk)).partition(b"\n")
    return schemas, packed


def read_message(row: StagedTask) -> Message | UnbuiltMessage | DeferredMessage:
    schemas, packed = _decode_message(row)
    message = unpack(row.kind, row.name, packed, str(row.pk))
    if not isinstance(message, Message):
        return message
    return replace(message, send=partial(call_in_schemas, schemas, message.send))


def build_and_save_message(alias: str, row: StagedTask, unbuilt: UnbuiltMessage) -> Message:
    """Replace a stored call with its message. The caller must have taken the row with ``take_due()``.

    A message is built only once, since the task's own ``apply_async()`` may drop a second call as a duplicate.
    """
    schemas, _ = _decode_message(row)
    row.kind, packed = call_in_schemas(schemas, unbuilt.build)
    row.message = encode_message(schemas, packed, row.pk)
    staged_tasks.save_message(alias, row)
    return cast("Message", read_message(row))
