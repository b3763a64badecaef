"""``once``: a function behaves like a view with a key, without a request."""

from contextlib import suppress
from dataclasses import replace
from datetime import date, datetime
from decimal import Decimal
from typing import NamedTuple
from unittest.mock import Mock
from uuid import UUID

import pytest
from celery.exceptions import SoftTimeLimitExceeded
from django.core.exceptions import ImproperlyConfigured
from django.db import (
    Error as DatabaseFailure,
    OperationalError,
    close_old_connections,
    connection,
    connections,
    transaction,
)
from django.db.transaction import TransactionManagementError

from django_idempotency import BodyCodec, FingerprintRules, IdempotencyMode, functions
from django_idempotency.claims.atomic import AtomicClaim
from django_idempotency.claims.base import Claim
from django_idempotency.core.errors import (
    AnonymousScope,
    BrokenTransaction,
    KeyReused,
    MalformedKey,
    ResponseNotStored,
    StoreUnavailable,
    TransactionConflict,
)
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined, NotStorable, operation
from django_idempotency.storage.contents import write_response
from django_idempotency.storage.retention import coverage, partitions
from django_idempotency.transactions.request import RequestTransactions
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import effect, records, rows
from tests.acceptance.scenarios.ways import Reply, function
from tests.support.databases.records import stored_response
from tests.support.payments import invoices

pytestmark = pytest.mark.usefixtures("committed")

ATOMIC = {"mode": IdempotencyMode.ATOMIC}


def declare(called, name="functions.function", key="{order}", **how):
    return once(key=key, name=name, **how)(called)


@pytest.fixture
def invoice(mode):
    return invoices.atomic if mode is IdempotencyMode.ATOMIC else invoices.leased


def test_a_repetition_gets_the_recorded_result(invoice):
    first = invoice(7, amount=5)
    assert invoice(amount=5, order=7) == first
    assert (invoices.written(7), first["amount"]) == (1, 5)
    assert invoice(8, amount=5) != first


@pytest.mark.parametrize("order", [UUID(int=7), Decimal("1.10"), date(2026, 12, 1)], ids=str)
def test_a_typed_argument_is_a_key_and_comes_back_as_a_result(order):
    echo = declare(lambda order: effect() and order, "functions.typed")
    assert (repr([echo(order), echo(order)]), rows()) == (repr([order, order]), 1)


def test_equal_amounts_are_the_same_key():
    pay = declare(lambda order: effect() and None, "functions.equal_keys")
    for amount in ("100", "100.00", "1E+2"):
        pay(Decimal(amount))
    assert rows() == 1


def test_an_amount_is_the_same_argument_as_its_text():
    pay = declare(lambda order, amount: effect() and None, "functions.was_text")
    pay(7, "10.00")
    pay(7, Decimal("10.00"))
    assert rows() == 1


def test_equal_amounts_and_instants_are_the_same_arguments():
    pay = declare(lambda order, amount, at: effect() and None, "functions.equal")
    utc, local = map(datetime.fromisoformat, ["2026-12-01T11:00+00:00", "2026-12-01T12:00+01:00"])
    pay(7, Decimal("1.5"), local)
    pay(7, Decimal("1.50"), utc)
    with pytest.raises(KeyReused):
        pay(7, Decimal("1.51"), utc)
    assert rows() == 1


def test_each_business_identifier_has_a_key_of_its_own():
    names = ["Müller", "Möller", "M%C3%BCller", "k" * 300, "k" * 301, "a\n\0\ud83d", "null"]
    echo = declare(lambda order: effect() and order, "functions.identifiers")
    assert ([echo(name) for name in names * 2], rows()) == (names * 2, len(names))


def test_a_default_that_is_spelled_out_is_the_same_call(invoice):
    assert invoice(7) == invoice(7, amount=1)
    assert invoice(8, amount=1) == invoice(8)
    invoice(9, amount=2)
    with pytest.raises(KeyReused):
        invoice(9)


def test_without_a_mode_a_function_commits_or_rolls_back_with_its_caller():
    with transaction.atomic():
        invoices.leased(7)
        transaction.set_rollback(True)
    assert (invoices.written(7), records()) == (0, 0)
    with transaction.atomic():
        first = invoices.leased(7)
    assert (invoices.leased(7), invoices.written(7)) == (first, 1)


def test_other_arguments_under_the_same_key_are_an_error(invoice):
    invoice(7, amount=5)
    with pytest.raises(KeyReused):
        invoice(7, amount=6)
    assert invoices.written(7) == 1


def test_an_exception_undoes_the_effect_and_leaves_the_key_free(mode):
    fails = [True]

    def pay(order):
        effect()
        if fails:
            raise ZeroDivisionError
        return order

    pay = declare(pay, "functions.failing", mode=mode)
    with pytest.raises(ZeroDivisionError):
        pay(7)
    assert (rows(), records()) == (0, 0)
    fails.clear()
    assert (pay(7), rows()) == (7, 1)


@pytest.mark.full
@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="closing it ends a database in memory")
def test_who_closes_the_connection_of_the_transaction_gets_the_error(mode):
    """Long tasks do that. A retry would do it again."""

    def pay(order):
        close_old_connections()
        effect()

    pay = declare(pay, "functions.closing", mode=mode)
    with pytest.raises(OperationalError, match="closed"):
        pay(7)
    assert (rows(), records()) == (0, 0)


@pytest.mark.full
@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="closing it ends a database in memory")
def test_a_session_that_ends_is_a_reason_to_retry_though_the_function_goes_on(mode):
    """As it does after a write that may fail. Otherwise, a task would fail for good."""

    def pay(order):
        effect()
        connection.connection.close()
        with suppress(OperationalError), transaction.atomic():
            effect()

    with pytest.raises(TransactionConflict):
        declare(pay, "functions.going_on", mode=mode)(7)
    assert (rows(), records()) == (0, 0)


def test_two_tenants_have_a_key_each():
    for tenant in ("{account}", lambda account, order: account):
        pay = declare(lambda account, order: account, "functions.tenants", tenant=tenant)
        assert [pay("a", 7), pay("b", 7), pay("a", 7)] == ["a", "b", "a"]
    assert records("sealed") == 2
    with pytest.raises(AnonymousScope):
        declare(lambda account, order: account, "functions.no_tenant", tenant=lambda **_: "")("c", 7)


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="closing it ends a database in memory")
def test_a_connection_that_breaks_while_the_tenant_is_looked_up_is_a_reason_to_retry():
    pay = declare(lambda order: order, "functions.looked_up", tenant=lambda order: f"shop-{rows()}")
    rows()
    connection.connection.close()
    with pytest.raises(StoreUnavailable):
        pay(7)
    assert pay(7) == 7


@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="closing it ends a database in memory")
@pytest.mark.usefixtures("no_operations")
def test_a_broken_connection_fails_one_call_of_an_operation_and_not_all():
    """A consumer of messages calls it in a loop, where nothing else closes the connection."""
    pay = declare(operation("functions.consumed")(lambda op, *, order: op.finish(lambda: order)), "functions.consumed")
    pay(order=6)
    connection.connection.close()
    with pytest.raises(StoreUnavailable):
        pay(order=7)
    assert pay(order=7).data == 7


@pytest.mark.wide
@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="closing it ends a database in memory")
def test_a_broken_connection_to_another_database_fails_only_one_call(other):
    pay = declare(lambda order: Transfer.objects.using(other).count(), "functions.reading")
    pay(6)
    working = connection.connection
    connections[other].connection.close()
    with pytest.raises(TransactionConflict):
        pay(7)
    assert pay(7) == 0
    assert connection.connection is working, "the caller may hold an advisory lock on it"


@pytest.mark.wide
@pytest.mark.skipif("connection.vendor != 'postgresql'", reason="closing it ends a database in memory")
def test_a_broken_connection_that_only_a_hook_uses_is_replaced_for_the_next_call(other):
    def deliver():
        Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT)

    pay = declare(lambda order: transaction.on_commit(deliver), "functions.hooked")
    connections[other].ensure_connection()
    connections[other].connection.close()
    pay(6)
    pay(7)
    assert rows() == 1


def test_what_calls_the_function_is_not_compared():
    """A bound task, or the context that Django gives to a task: each delivery has another one."""

    class Task:
        apply_async = None
        name = "functions.task"

    class TaskContext:
        __module__ = "django.tasks.base"

    bound = declare(lambda task, order: order, "functions.bound")
    told = declare(lambda context, order: order, "functions.told")
    assert [bound(Task(), 7), bound(Task(), 7), told(TaskContext(), 8), told(TaskContext(), 8)] == [7, 7, 8, 8]
    assert records("sealed") == 2


def test_a_context_of_the_project_is_compared():
    class TaskContext(NamedTuple):
        user: int

    report = declare(lambda context, order: context.user, "functions.report")
    assert report(TaskContext(user=1), 7) == 1
    with pytest.raises(KeyReused):
        report(TaskContext(user=2), 7)


@pytest.mark.parametrize(
    ("called", "arguments", "named"),
    [
        (lambda self, order: order, ["a customer", 7], {}),
        (lambda cls, order: order, [int, 7], {}),
        (lambda order, /, **more: order, [7], {"order": 8}),
        (lambda order, *items, **more: order, [7], {"items": [8]}),
    ],
    ids=["a method", "a class method", "one name for two arguments", "which need not both be there"],
)
def test_calls_that_would_look_the_same_are_refused(called, arguments, named):
    pay = declare(called, f"functions.alike.{called.__code__.co_firstlineno}")
    with pytest.raises(TypeError, match="@once"):
        pay(*arguments, **named)
    assert records() == 0


def test_a_default_is_part_of_the_key_as_the_same_value_is_if_it_is_passed():
    bill = declare(lambda order, kind=IdempotencyMode.LEASED: effect().memo, "functions.default", key="{order}:{kind}")
    assert bill(7) == bill(7, IdempotencyMode.LEASED)
    assert rows() == 1


def test_arguments_can_be_left_out_of_the_comparison():
    note = declare(lambda order, at: at, "functions.note", fingerprint=FingerprintRules(exclude=["at"]))
    assert [note(7, at=1), note(7, at=2)] == [1, 1]


def test_the_rules_of_the_settings_are_for_requests(settings):
    settings.IDEMPOTENCY = {"FINGERPRINT": FingerprintRules(exclude=["amount"])}
    invoices.leased(7, amount=1)
    with pytest.raises(KeyReused):
        invoices.leased(7, amount=2)


@pytest.mark.parametrize(
    ("order", "error", "said"),
    [
        (" ", MalformedKey, "is empty"),
        ("", ValueError, "is empty"),
        (None, ValueError, "is empty"),
        ({7}, NotStorable, "arguments.order is a set, which cannot be stored: convert it"),
    ],
    ids=["blank", "empty", "None", "not storable"],
)
def test_a_call_without_a_proper_key_does_nothing(order, error, said):
    with pytest.raises(error, match=said):
        declare(lambda order: effect(), "functions.keys")(order)
    assert rows() == 0


@pytest.mark.full
def test_a_message_may_have_text_that_no_database_stores():
    """Only the function knows whether it needs that text. A client has cut an emoji in half."""
    handle = declare(lambda event: event["id"], "functions.any_text", key="{event[id]}")
    first, other = ({"id": "a", "text": text} for text in ("caf\ud83d \0", "caf\ud83c \0"))
    assert [handle(first), handle(first)] == ["a", "a"]
    with pytest.raises(KeyReused):
        handle(other)


def test_a_result_that_cannot_be_stored_is_undone():
    with pytest.raises(NotStorable, match=r"the result of .* is a Transfer, which cannot be stored: convert it"):
        declare(lambda order: effect(), "functions.result")(7)
    assert (rows(), records()) == (0, 0)


def test_a_result_that_was_too_large_to_record_is_not_made_again():
    pay = declare(lambda order: effect() and "x" * 100, "functions.large", max_response_bytes=50)
    assert pay(7) == "x" * 100
    with pytest.raises(ResponseNotStored):
        pay(7)
    assert rows() == 1


def test_a_refusal_that_a_person_recorded_is_an_error():
    bill = declare(lambda order: None, "functions.refused")
    bill(7)
    headers, body = write_response(IdempotencyKey.objects.get().pk, replace(stored_response(), status=409))
    IdempotencyKey.objects.update(response_status=409, response_headers=headers, response_body=body)
    with pytest.raises(Declined):
        bill(7)


def test_a_result_that_cannot_be_unpacked_any_more_is_not_made_again():
    """The codec has lost its keys, as for the response of a view."""

    def lose(stored):
        raise LookupError("There is no such key.")

    @once(key="{order}", name="tests.packed", body_codec=BodyCodec(pack=lambda body: body[::-1], unpack=lose))
    def charge(order):
        effect()

    charge("order-7")
    with pytest.raises(ResponseNotStored):
        charge("order-7")
    assert rows() == 1


def test_nobody_is_no_tenant():
    """All who are not logged in would share their keys."""
    change = declare(lambda user, order: effect(), "functions.nobody", tenant=lambda user, **_: f"user:{user}")
    with pytest.raises(AnonymousScope):
        change(None, 7)
    assert rows() == 0


@pytest.mark.wide
@pytest.mark.usefixtures("no_operations")
def test_the_keys_of_an_operation_belong_to_its_name(monkeypatch):
    def pay(op, *, order):
        return op.finish(lambda: effect().memo)

    def deploy(called, **how):
        monkeypatch.setattr(functions, "_functions", {})
        return once(key="{order}", **how)(operation(called)(pay))

    first = declare(lambda order: effect().memo, "functions.pay")(7)
    assert deploy("functions.pay")(order=7).data == first
    assert deploy("functions.renamed", name="functions.pay")(order=7).data == first
    assert rows() == 1
    deploy("functions.renamed")(order=7)
    assert rows() == 2


@pytest.mark.usefixtures("no_operations")
def test_a_repetition_of_an_operation_without_content_has_none_either():
    declared = operation("functions.empty")(lambda op, *, order: op.finish(lambda: {"order": order}, status=204))
    remove = declare(declared, "functions.empty")
    assert [remove(order=7).data, remove(order=7).data] == [None, None]


@pytest.mark.parametrize(
    ("where", "name", "invoice"),
    [
        (functions, "HandlerResult", invoices.leased),
        (RequestTransactions, "isolate_hooks", invoices.atomic),
        (Claim, "finish", invoices.atomic),
        (Claim, "finish", invoices.leased),
    ],
    ids=["before the claim ends", "before the seal", "as the claim ends", "and its lease is renewed"],
)
def test_a_time_limit_right_after_the_function_leaves_nothing_open(monkeypatch, where, name, invoice):
    """What the process writes next would be lost without an error."""
    with monkeypatch.context() as patched:
        patched.setattr(where, name, Mock(side_effect=SoftTimeLimitExceeded))
        with pytest.raises(SoftTimeLimitExceeded):
            invoice(7)
    assert not connection.in_atomic_block
    assert records() == 0


def test_a_time_limit_at_the_end_of_the_transaction_leaves_nothing_open(monkeypatch):
    def interrupt(*_):
        monkeypatch.undo()
        raise SoftTimeLimitExceeded

    monkeypatch.setattr(transaction.Atomic, "__exit__", interrupt)
    with suppress(SoftTimeLimitExceeded):
        declare(lambda order: order, "functions.ending")(7)
    assert not connection.in_atomic_block


class TestWithinATransaction:
    def test_an_atomic_function_commits_with_its_caller(self):
        with transaction.atomic():
            first = invoices.atomic(7)
            assert invoices.atomic(7) == first
        assert invoices.atomic(7) == first
        assert invoices.written(7) == 1

    def test_an_atomic_function_is_rolled_back_with_its_caller(self):
        with transaction.atomic():
            invoices.atomic(7)
            transaction.set_rollback(True)
        assert (invoices.written(7), records()) == (0, 0)

    def test_its_error_leaves_the_transaction_of_the_caller_usable(self):
        with transaction.atomic():
            invoices.atomic(7)
            with pytest.raises(KeyReused):
                invoices.atomic(7, amount=2)
            with pytest.raises(NotStorable):
                declare(lambda order: effect(), "functions.undone", **ATOMIC)(8)
            effect()
        assert (rows(), records("sealed")) == (2, 1)

    @pytest.mark.full
    @pytest.mark.skipif("connection.vendor != 'postgresql'", reason="another driver has another error")
    def test_the_outage_of_another_database_does_not_end_it(self, other):
        """Otherwise, the caller would lose what it has written, without an error."""

        def find_tenant(order):
            connections[other].ensure_connection()
            connections[other].connection.close()
            connections[other].cursor()

        with transaction.atomic():
            effect()
            with pytest.raises(StoreUnavailable):
                declare(lambda order: order, "functions.elsewhere", tenant=find_tenant, **ATOMIC)(7)
        assert rows() == 1

    @pytest.mark.full
    @pytest.mark.skipif("connection.vendor != 'postgresql'", reason="only PostgreSQL has partitions")
    def test_a_database_without_the_tables_of_the_keys_does_not_end_the_callers_transaction(self, monkeypatch):
        """A new process looks for partitions first."""

        def fail(connection):
            connection.cursor().execute("SELECT 1 FROM no_such_table")

        monkeypatch.setattr(coverage, "_reaches", {})
        monkeypatch.setattr(partitions, "read_reach", fail)
        with transaction.atomic():
            effect()
            with pytest.raises(StoreUnavailable):
                invoices.atomic(7)
        assert rows() == 1

    def test_if_the_caller_has_broken_it_the_error_is_that_of_any_query(self):
        """No later attempt would help, so it must not look like a store that is down."""
        with transaction.atomic():
            transaction.set_rollback(True)
            with pytest.raises(TransactionManagementError):
                invoices.atomic(7)

    def test_a_leased_one_is_refused_with_the_way_out(self):
        with transaction.atomic(), pytest.raises(ImproperlyConfigured, match=r"on_commit\(\).*without a mode"):
            declare(lambda order: effect().memo, "functions.leased", mode=IdempotencyMode.LEASED)(7)
        assert (rows(), records()) == (0, 0)

    def test_one_that_calls_itself_with_its_own_key_is_told_so(self):
        def pay(order):
            book(order)

        book = declare(lambda order: protected(order), "functions.between", **ATOMIC)  # noqa: PLW0108
        protected = declare(pay, "functions.again", **ATOMIC)
        with pytest.raises(ImproperlyConfigured, match="calls itself with its own key"):
            protected(7)
        assert records() == 0

    @pytest.mark.skipif("connection.vendor != 'postgresql'", reason="others undo only the statement that failed")
    def test_a_log_handler_that_breaks_it_is_noticed(self, monkeypatch):
        """It writes to the database, and swallows its error. The COMMIT of the caller would undo everything."""

        def write(*_):
            with suppress(DatabaseFailure):
                connection.cursor().execute("INSERT INTO no_such_table VALUES (1)")

        monkeypatch.setattr(AtomicClaim, "log_sealed", write)
        with pytest.raises(BrokenTransaction), transaction.atomic():
            invoices.atomic(7)

    def test_within_a_protected_view(self, site, mode):
        """Its key and that of the function are recorded together."""
        site.add(function(lambda call: Reply(201, invoices.atomic(7)), {"mode": mode}))
        assert site.send("a").json() == site.send("b").json()
        assert (invoices.written(7), records("sealed")) == (1, 3)


@pytest.mark.wide
def test_an_annotation_may_name_what_only_a_type_checker_imports():
    names = {"__name__": __name__}
    exec(compile("def bill(order: Order): return order", __file__, "exec", dont_inherit=True), names)
    assert once(key="{order}")(names["bill"])(7) == 7
