"""The claims that wait for a sweeper, by the system that each of them waits for."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from ..core.states import ClaimVersion, Record
from . import store_for
from .ages import claims_in_flight, is_stale, needs_review
from .dialects import Now

NO_OPERATION = ""


def find_due_systems(alias: str) -> list[str]:
    return sorted({_system_of(claim) for claim in _due(alias)})


def find_paused_systems(alias: str) -> list[str]:
    return sorted({_system_of(claim) for claim in _paused(alias)})


def count_due(alias: str, system: str, *, limit: int) -> int:
    return min(limit, sum(_system_of(claim) == system for claim in _due(alias)))


def take_due(alias: str, system: str, owner_token: UUID, *, lease: float, place: float = 0.0) -> Record | None:
    claims = [claim for claim in _due(alias) if _system_of(claim) == system]
    start = round(place * (len(claims) - 1))
    for claim in claims[start:] + claims[:start]:
        seen = ClaimVersion(id=claim.id, owner_token=claim.owner_token, lease_expires_at=claim.lease_expires_at)
        if record := store_for(alias).take_seen(seen, owner_token, lease=lease):
            return record
    return None


def end_pauses(alias: str, system: str, *, limit: int) -> int:
    ids = [claim.id for claim in _paused(alias) if _system_of(claim) == system]
    return int(_paused(alias).filter(id__in=ids[:limit]).update(sweep_after=Now()))


def _due(alias: str) -> Any:
    return claims_in_flight(alias).filter(is_stale()).order_by("lease_expires_at")


def _paused(alias: str) -> Any:
    return claims_in_flight(alias).filter(sweep_after__gt=Now()).exclude(needs_review())


def _system_of(claim: Any) -> str:
    if claim.steps is None:
        return NO_OPERATION
    for step in claim.steps[-1:]:
        if not step["done"] and step.get("system"):
            return f"system:{step['system']}"
    return f"operation:{claim.operation}"
