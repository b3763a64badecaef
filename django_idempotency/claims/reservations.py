"""Keep other requests with ``If-Match`` away from a row that no transaction keeps locked.

One slot reserves the version while an action runs. An operation can outlast its action, so another slot reserves the
row for it. That one only keeps a second operation from starting, until the first is over and the version has risen.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from datetime import timedelta
from hashlib import sha256
from typing import NamedTuple
from uuid import UUID

from ..conf import current
from ..storage import store_for
from ..storage.ages import claims_by_id
from .slots import Slot, take_slot

_LONGEST_OPERATION = timedelta(days=30)
"""Then a sweeper removes a slot that nobody has released, as after a failed first phase."""


class Holder(NamedTuple):
    record_id: UUID
    is_finished: bool
    """The operation has finished, and its action has not raised the version yet."""


@dataclass(frozen=True)
class Reservation:
    """Its fields are stored with an operation, so they are part of the format."""

    alias: str
    schema: str
    """That of a tenant, or empty."""
    table: str
    primary_key: dict[str, str]
    column: str
    version: int

    @property
    def row(self) -> str:
        return f"{self.alias} {self.schema} {self.table} {sorted(self.primary_key.items())}"

    def take_for_action(self) -> Slot | None:
        return take_slot(self._slot_alias, _name_slot("action", f"{self.row} {self.version}"))

    def find_operation(self) -> Holder | None:
        ids = [slot.id for slot in self._operation_slots(UUID(int=0))]
        for record_id, mark in claims_by_id(self._slot_alias, ids).values_list("owner_token", "held_reason"):
            if mark or _is_unfinished(record_id):
                return Holder(record_id, is_finished=bool(mark))
        return None

    def take_for_operation(self, record_id: UUID) -> bool:
        """Call this before the operation's first record. Return False if another operation has the row."""
        for slot in self._operation_slots(record_id):
            for token, mark in claims_by_id(slot.alias, [slot.id]).values_list("owner_token", "held_reason"):
                if token == record_id or not (mark or _is_unfinished(token)):
                    Slot(slot.alias, slot.name, token).release()
            if not slot.take(_LONGEST_OPERATION):
                return False
        return True

    def mark_finished(self, record_id: UUID) -> bool:
        """Leave the version to the running action, and to a sweeper if that dies. Return whether it was reserved."""
        hold = store_for(self._slot_alias).hold
        mark = json.dumps(asdict(self))
        pause = current().LEASE.total_seconds()
        slots = self._operation_slots(record_id)
        return any([hold(slot.id, record_id, mark, sweep_after=pause, end_lease=True) for slot in slots])  # noqa: C419

    def release_from_operation(self, record_id: UUID) -> None:
        for slot in self._operation_slots(record_id):
            slot.release()

    def _operation_slots(self, record_id: UUID) -> list[Slot]:
        subjects = [self.row, f"{self.row} {self.version}"]  # Workers of 0.5.0 take and look for only the second.
        return [Slot(self._slot_alias, _name_slot("operation", each), record_id) for each in subjects]

    @property
    def _slot_alias(self) -> str:
        with_keys = current().DATABASES
        return self.alias if self.alias in with_keys else with_keys[0]


def _name_slot(holder: str, subject: str) -> str:
    return f"{holder}-{sha256(subject.encode()).hexdigest()}"


def _is_unfinished(record_id: UUID) -> bool:
    return any(claims_by_id(alias, [record_id]).exists() for alias in current().DATABASES)
