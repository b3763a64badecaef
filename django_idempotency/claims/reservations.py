"""Reserve the version of a row that has met ``If-Match``, where no transaction keeps the row locked.

One slot reserves it while the action runs. An operation can outlast the action, so it gets a second slot, which counts
for as long as its key is unfinished. Whoever finishes the operation raises the version. Raising it sooner would break
code that compares the version by itself.
"""

from __future__ import annotations

import logging
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from hashlib import sha256
from uuid import UUID

from django.db import DatabaseError, connections, transaction

from ..conf import current
from ..storage.ages import claims_by_id
from ..storage.errors import is_temporary
from .slots import Slot, find_holder, take_slot

logger = logging.getLogger("django_idempotency")

_LONGEST_OPERATION = timedelta(days=30)
"""Then a sweeper removes a slot that nobody has released, as after a failed first phase or a decision in the admin."""

current_reservation: ContextVar[Reservation | None] = ContextVar("django_idempotency_reservation", default=None)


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

    def is_taken(self) -> bool:
        return find_holder(*self._name_slot("action")) is not None or self.has_unfinished_operation()

    def has_unfinished_operation(self) -> bool:
        record_id = find_holder(*self._name_slot("operation"))
        return record_id is not None and _is_unfinished(record_id)

    def take_for_action(self) -> Slot | None:
        return take_slot(*self._name_slot("action"))

    def take_for_operation(self, record_id: UUID) -> None:
        """Call this before the operation's first record, while the action has its slot."""
        self.release_from_operation()
        Slot(*self._name_slot("operation"), token=record_id).take(_LONGEST_OPERATION)

    def release_from_operation(self) -> None:
        alias, name = self._name_slot("operation")
        token = find_holder(alias, name)
        if token is not None:
            Slot(alias, name, token).release()

    def spend(self) -> None:
        """Raise the version, unless the operation has done so."""
        connection = connections[self.alias]
        quote = connection.ops.quote_name
        table = ".".join(quote(name) for name in (self.schema, self.table) if name)
        expected: dict[str, int | str] = {**self.primary_key, self.column: self.version}
        condition = " AND ".join(f"{quote(column)} = %s" for column in expected)
        statement = f"UPDATE {table} SET {quote(self.column)} = %s WHERE {condition}"  # noqa: S608 - a model's names
        try:
            with transaction.atomic(using=self.alias), connection.cursor() as cursor:
                cursor.execute(statement, [self.version + 1, *expected.values()])
        except DatabaseError as error:
            if is_temporary(error):
                raise
            # A deployment may have renamed the table. That must not keep a payment from being booked.
            logger.exception("The version in %s could not be raised after its operation.", table)

    def _name_slot(self, holder: str) -> tuple[str, str]:
        """Return the database and the name of a slot."""
        with_keys = current().DATABASES
        alias = self.alias if self.alias in with_keys else with_keys[0]
        subject = f"{self.alias} {self.schema} {self.table} {sorted(self.primary_key.items())} {self.version}"
        return alias, f"{holder}-{sha256(subject.encode()).hexdigest()}"


def _is_unfinished(record_id: UUID) -> bool:
    return any(claims_by_id(alias, [record_id]).filter(steps__isnull=False).exists() for alias in current().DATABASES)
