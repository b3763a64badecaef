"""Let a client correct a refused request, and send it again under the same key.

A 400 usually releases the key. But if the view wrote something before it refused, its response is recorded, so that a
retry does not repeat those writes. The client may then fix its input and keep its key. That request is a *correction*.

The refusal must stay if the correction crashes or is released. So the correction claims a second record id, for which
its own duplicates wait, and replaces the refusal only in the transaction of its seal.

The refusal is stored with headers that are never sent (``core.headers``). One has a hash of the tenancy and the address
that a correction must have too. The others have the fingerprints of earlier refused requests under the key.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from hashlib import sha256

from ..core.errors import LeaseLost
from ..core.fingerprint import is_part_of_address
from ..core.headers import CORRECTABLE, REFUSED_BEFORE
from ..core.keys import framed_digest, record_id, uuid8
from ..core.request_outcomes import RequestOutcome
from ..core.states import ClaimRow, Record, RecordedResponse
from .claim import Claim
from .keyed_request import KeyedRequest

MOST_CORRECTIONS = 100
"""Each refused correction adds its fingerprint to the record. After so many, the client needs a new key."""


def note_correctable(response: RecordedResponse, claim: Claim) -> RecordedResponse:
    """Return the refusal with its notes. After too many corrections it gets none, so it cannot be corrected again."""
    earlier = [] if claim.corrected is None else [*list_refused(claim.corrected)]
    if len(earlier) >= MOST_CORRECTIONS:
        return response
    notes = [(REFUSED_BEFORE, f"{each.fingerprint_scheme} {each.fingerprint.hex()}") for each in earlier]
    return replace(response, headers=(*response.headers, (CORRECTABLE, _hash_corrector(claim)), *notes))


def describe_corrector(request: KeyedRequest) -> tuple[object, ...]:
    content = request.content
    address = [each for each in content.url_kwargs.items() if is_part_of_address(each[0]) and each[0] != "the path"]
    return request.compared_tenancy, content.principal, content.headers, address


def may_correct(record: Record, claim: Claim) -> bool:
    notes = dict(record.response.headers) if record.response else {}
    return CORRECTABLE in notes and notes[CORRECTABLE] == _hash_corrector(claim)


def _hash_corrector(claim: Claim) -> str:
    return sha256(ascii(claim.corrector).encode()).hexdigest()


def list_refused(record: Record) -> Iterator[Record]:
    """Yield the record with the fingerprint of each request that has written under its key."""
    yield record
    for name, value in record.response.headers if record.response else ():
        if name == REFUSED_BEFORE:
            scheme, digest = value.split()
            yield replace(record, fingerprint_scheme=int(scheme), fingerprint=bytes.fromhex(digest))


def place_beside(row: ClaimRow) -> ClaimRow:
    """Return the row with the second id, which a correction claims."""
    return replace(row, id=uuid8(framed_digest(row.scope, row.key, "correction")))


def take_place(claim: Claim, refusal: Record) -> None:
    """Replace the refusal by the claim, in the open transaction, so that the seal finds it under the id of its key.

    :raises LeaseLost: another request has taken the claim over, or the refusal has expired.
    """
    from ..storage.replacing import replace_record  # Few requests are corrections.

    row = replace(claim.row, id=record_id(claim.row.scope, claim.row.key))
    if not (claim.store.release(claim.row.id, row.owner_token) and replace_record(claim.store.alias, refusal, row)):
        claim.ended = RequestOutcome.FENCED
        raise LeaseLost
    claim.row = row
