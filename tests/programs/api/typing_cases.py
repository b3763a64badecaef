"""What strict mypy must accept and refuse in a project. It fails for an ``ignore`` that hides no error."""

from typing import Any

from django_idempotency.functions import once
from django_idempotency.operations import Answer, DidNotHappen, Happened, Op, Operation, Record, Resolution, operation


def look_up(reference: str, number: int) -> Any: ...


def find_charge(record: Record) -> Resolution:
    found = look_up(record.progress.open_call.key, record.progress.step("reserve").result)
    return Happened(found) if found else DidNotHappen()


@operation("shop.checkout", resolver=find_charge)
def checkout(op: Op, *, amount: int, card: str) -> Answer:
    return op.finish(lambda: [amount, card])


def use() -> Operation:
    checkout(amount=1, card="visa")
    checkout(amount="x", crad=1)  # type: ignore[arg-type, call-arg]
    once(key="{card}")(checkout)(amount="x", card="visa")  # type: ignore[arg-type]
    operation("shop.other", resolver=lambda record: record.progress.open_call.key)  # type: ignore[arg-type, return-value]
    return checkout
