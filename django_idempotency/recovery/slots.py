"""Slots bound how many Celery tasks sweep a database at once, whichever machines they run on.

A slot is an ordinary LEASED claim that is never sealed. If its task is lost or killed, its lease expires.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID, uuid4

from django.db import Error as DatabaseFailure

from ..claims import renewal
from ..conf import current
from ..core.contexts import contextmanager
from ..core.fingerprint import SCHEME
from ..core.keys import record_id
from ..core.states import ClaimRow, IdempotencyMode, Verdict
from ..storage import store_for
from ..storage.ages import claims_in_flight, with_ages
from ..storage.causes import SLOT_SCOPE

_HANGS_AFTER = timedelta(minutes=2)
"""By then a task has begun its last claim. If that hangs, it must not keep the next sweep from the other systems."""


@dataclass(frozen=True)
class Slot:
    alias: str
    number: int
    token: UUID

    @property
    def id(self) -> UUID:
        return record_id(SLOT_SCOPE, _name(self.number))

    def release(self) -> bool:
        """Free the slot. Return False if it no longer belongs to this token."""
        return store_for(self.alias).release(self.id, self.token)

    @contextmanager
    def kept(self) -> Iterator[None]:
        """Renew the lease during the block, and free the slot after it."""
        renewed = None
        if store_for(self.alias).renews_leases:
            renewed = renewal.start(self.alias, self.id, self.token, current().LEASE.total_seconds())
        try:
            yield
        finally:
            if renewed is not None:
                renewed.stop()
            with suppress(DatabaseFailure):  # The lease then ends by itself.
                self.release()


def take_slot(alias: str, *numbers: int) -> Slot | None:
    """Take the first of these slots that is free. Return None if all are in use."""
    slots = [Slot(alias, number, uuid4()) for number in numbers]
    holders: Any = with_ages(claims_in_flight(alias)).filter(id__in=[slot.id for slot in slots])
    in_use = set()
    for pk, token, lease_left, age in holders.values_list("id", "owner_token", "lease_left", "age"):
        if lease_left > timedelta(0) and age < _HANGS_AFTER:
            in_use.add(pk)
        else:
            store_for(alias).release(pk, token)
    for slot in slots:
        if slot.id not in in_use and _claim(slot):
            return slot
    return None


def _claim(slot: Slot) -> bool:
    row = ClaimRow(
        id=slot.id,
        scope=SLOT_SCOPE,
        key=_name(slot.number),
        fingerprint=bytes(32),
        fingerprint_scheme=SCHEME,
        owner_token=slot.token,
        mode=IdempotencyMode.LEASED,
        lease=current().LEASE.total_seconds(),
        max_wait=1.0,
    )
    return store_for(slot.alias).claim_committed(row).verdict is Verdict.CLAIMED


def _name(number: int) -> str:
    return f"slot-{number}"
