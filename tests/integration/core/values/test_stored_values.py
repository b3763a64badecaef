"""Values come back from a record as the first run saw them."""

import json
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from django.db.models import FileField
from django.utils.translation import gettext_lazy

from django_idempotency import register_type
from django_idempotency.core.errors import OutcomeUnknown
from django_idempotency.core.values.codec import Encoded, as_stored, decode, encode
from django_idempotency.core.values.documents import as_document
from django_idempotency.core.values.registry import UnknownType
from django_idempotency.operations import Happened, NotStorable
from tests.support.repository.recipes import run_recipe

pytestmark = pytest.mark.usefixtures("own_types")


@dataclass
class Money:
    amount: Decimal
    currency: str


VALUES = [
    Decimal("0.30"),
    Decimal("1234567890123456789012345678901234567890.10"),
    UUID(int=7),
    date(2026, 12, 1),
    time(1, 2, 3, 4),
    datetime.fromisoformat("2026-12-01T01:02:03.000004"),
    datetime(2026, 12, 1, tzinfo=UTC),
    datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
    timedelta(microseconds=-1),
    timedelta.max,
    b"\0\xff",
    float("inf"),
    "Zoë \\n \0 \ud83d",
    {"\0": {"é": Decimal(1)}},
    Money(Decimal("1.10"), "EUR"),
    Fraction(1, 3),
    {17: {date(2026, 12, 1): Decimal(2)}, "\0": 1, None: 0},
]


def test_parameters_and_results_keep_type_and_precision_through_a_sweep_and_a_replay(workshop):
    run_recipe("../reference/operations.md", "shop.verdict", Verdict=Money)
    register_type(Fraction, "shop.fraction", encode=str, decode=Fraction)
    seen = []

    def pay(op, *, values):
        seen.extend([values, op.phase("reserve", lambda: VALUES), op.call("send", workshop.send("send", VALUES))])
        if len(seen) == 3:
            raise OSError
        return op.finish(lambda: VALUES)

    called = workshop.declare(pay)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called, values=VALUES)
    workshop.lapse()
    assert workshop.swept().reason == ""
    seen.append(workshop.run(called, values=VALUES).data)
    assert (list(map(repr, seen)), len(workshop.sent)) == ([repr(VALUES)] * 7, 1)


def test_an_answer_that_cannot_be_stored_after_a_call_needs_review_at_once(workshop):
    def pay(op):
        op.call("send", workshop.send("send"))
        return op.finish(object)

    called = workshop.declare(pay)
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    assert workshop.record(called).needs_review
    assert "the result of finish is a object" in workshop.record(called).held_reason


def test_a_result_of_a_resolver_that_cannot_be_stored_needs_review_at_once(workshop):
    called = workshop.declare(
        lambda op: op.call("send", workshop.send("send", OSError())), resolver=lambda _: Happened({1})
    )
    with pytest.raises(OutcomeUnknown):
        workshop.run(called)
    workshop.lapse()
    assert "the resolver's result for 'send' is a set" in workshop.swept().reason
    assert workshop.record(called).needs_review


def test_plain_json_is_stored_without_types():
    value = {"z": (1, 1.5, 1e22, -0.0, None, True), "a": {"é": "\\n"}}
    encoded = encode(value, "it")
    assert (json.dumps(encoded.document), encoded.types) == (json.dumps(as_document(value, "it")), [])


def test_an_answer_keeps_the_order_that_it_was_written_in():
    assert list(as_stored({"id": 7, "amount": 1}, "it", in_order=False)) == ["id", "amount"]


def test_other_objects_are_stored_by_their_usual_conversion():
    file = FileField.attr_class(None, FileField(), "bill.pdf")
    stored = as_stored([Money(Decimal(1), "EUR"), gettext_lazy("Paid"), memoryview(b"a"), file], "it")
    assert repr(stored) == repr([{"amount": Decimal(1), "currency": "EUR"}, "Paid", b"a", "bill.pdf"])


def test_a_stored_name_is_never_imported():
    with pytest.raises(UnknownType, match="register_type"):
        decode(Encoded("1", [[[], "fractions.Fraction"]]))


@pytest.mark.parametrize(("write", "read"), [(int, str), (str, int), (str, str.lower)])
def test_a_registered_type_that_would_not_come_back_is_refused(write, read):
    register_type(Money, "shop.money", encode=write, decode=read)
    with pytest.raises(NotStorable):
        as_stored(Money(Decimal(1), "EUR"), "it")


@pytest.mark.parametrize(("cls", "name"), [(Money, "text"), (Decimal, "shop.decimal"), (int, "shop.int")])
def test_built_in_types_and_names_cannot_be_registered(cls, name):
    with pytest.raises(ValueError, match=r"has a dot|own\."):
        register_type(cls, name, encode=str, decode=cls)
