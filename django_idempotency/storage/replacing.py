"""Replace a sealed record by a claim. The same statements serve on every database."""

from __future__ import annotations

from ..core.states import ClaimRow, Record, State
from ..internals.django.querysets import delete_without_signals
from ..models import IdempotencyKey
from .dialects import Now


def replace_record(alias: str, record: Record, claim: ClaimRow) -> bool:
    """Call this in the transaction that seals the claim. Return ``False`` if the record is gone."""
    keys = IdempotencyKey.objects.using(alias)
    if not delete_without_signals(keys.filter(id=record.id, state=State.SEALED.value, owner_token=record.owner_token)):
        return False
    row = IdempotencyKey(
        id=claim.id,
        state=State.IN_FLIGHT.value,
        scope=claim.scope,
        key=claim.key,
        fingerprint=claim.fingerprint,
        fingerprint_scheme=claim.fingerprint_scheme,
        mode=claim.mode.value,
        owner_token=claim.owner_token,
        claimed_at=Now(),
        lease_expires_at=Now(),
    )
    keys.bulk_create([row])  # It sends no signals.
    return True
