"""How format 1 derived keys, stored bodies, and refused expired keys."""

from __future__ import annotations

from dataclasses import replace
from typing import NoReturn
from uuid import UUID

from ...core.errors import KeyReused
from ...core.headers import PACKED
from ...core.policy import ResolvedPolicy
from ...core.states import RecordedResponse
from ...operations.derivation import derive_key


def derive_key_of_format_1(scope: str, key: str, step: str) -> str:
    """Return the derived key, in which byte 8 may be even."""
    octets = bytearray.fromhex(derive_key(scope, key, step, hexadecimal=True))[:16]
    octets[6] = octets[6] & 0x0F | 0x80
    octets[8] = octets[8] & 0x3F | 0x80
    return str(UUID(bytes=bytes(octets)))


def note_packing(response: RecordedResponse, policy: ResolvedPolicy) -> RecordedResponse:
    """Return the response as it would be stored now. Format 1 did not note that a codec had packed the body."""
    return replace(response, headers=(*response.headers, PACKED)) if policy.body_codec else response


def refuse_expired() -> NoReturn:
    """Refuse the key of a tombstone, with the status that format 1 gave it."""
    error = KeyReused()
    error.detail = "This key was used before, and its record has expired. Find out its outcome by other means."
    raise error
