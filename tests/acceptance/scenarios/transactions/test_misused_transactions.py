"""A transaction that is not the one that was opened commits nothing, whatever the code in it has done."""

from contextlib import suppress
from uuid import uuid4

import pytest
from django.db import connection, connections, transaction

from django_idempotency import IdempotencyMode
from django_idempotency.core.errors import BrokenTransaction
from django_idempotency.functions import once
from django_idempotency.operations import operation
from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import assert_replays, effect, records, rows
from tests.acceptance.scenarios.table import api_exception
from tests.acceptance.scenarios.ways import Reply, viewset

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed")]


@pytest.fixture(autouse=True)
def usual_connection(committed):
    usual = connections["default"]
    yield
    if connections["default"] is not usual:
        connection.close()
        connections["default"] = usual


def end_block():
    transaction.atomic().__exit__(None, None, None)


def open_block():
    transaction.atomic().__enter__()


def replace_block():
    end_block()
    open_block()


def step_outside():
    blocks = [*connection.atomic_blocks]
    for _ in blocks:
        end_block()
    for block in blocks:
        block.__enter__()


def end_all_blocks():
    with suppress(IndexError):
        while connection.in_atomic_block:
            end_block()


def roll_back_block():
    transaction.atomic().__exit__(LookupError, LookupError(), None)


def drop_connection():
    del connections["default"]


def copy_connection():
    connections["default"] = connection.copy()


def replace_driver():
    if connection.vendor == "sqlite":
        pytest.skip("a database in memory ends with its connection")
    connection.connection.close()
    connection.connection = connection.get_new_connection(connection.get_connection_params())


OF_BLOCKS = dict.fromkeys([end_block, replace_block, step_outside, end_all_blocks, roll_back_block], "ended by hand")
OF_BLOCKS[open_block] = "is still open"
CAUSES = OF_BLOCKS | dict.fromkeys([drop_connection, copy_connection, replace_driver], "connection was replaced")


@pytest.mark.parametrize("misuse", CAUSES)
@pytest.mark.parametrize("where", ["atomic", "leased", "phase", "finish", "atomic_requests", "raised refusal"])
def test_misuse_leaves_nothing_and_its_cause_is_named(site, in_atomic_requests, caplog, where, misuse):
    misuses, drivers = [misuse], []

    def write():
        effect()
        drivers.append(connection.connection)
        if misuses:
            misuses.pop()()
            if where == "raised refusal":
                raise api_exception(402)

    @operation(f"intact.{uuid4().hex}")
    def pay(op):
        if where == "phase":
            op.phase("first", write)
        return op.finish(write if where == "finish" else dict)

    def handle(call):
        (pay if mode == "phased" else write)()
        return Reply(201)

    mode = {"leased": "leased", "phase": "phased", "finish": "phased"}.get(where, "atomic")
    in_atomic_requests(where == "atomic_requests")
    site.add(viewset(handle, {"mode": IdempotencyMode(mode)}, check_permissions=lambda *_: rows()))
    refused = site.send()
    assert (refused.status_code, connection.in_atomic_block, rows(), records()) == (500, False, 0, 0)
    assert CAUSES[misuse] in f"{caplog.text} {refused.exc_info}"
    assert connection.connection is not drivers[0] or connection.vendor == "sqlite"
    first = site.send()
    assert_replays(site.send(), first)
    assert rows() == 1


@pytest.mark.parametrize("misuse", [end_block, replace_block, roll_back_block, open_block])
def test_misuse_in_a_function_undoes_only_the_function(misuse):
    @once(key="{order}", name="intact.bill", mode=IdempotencyMode.ATOMIC)
    def bill(order):
        effect()
        misuse()

    with transaction.atomic():
        effect("of the caller")
        with pytest.raises(BrokenTransaction, match=CAUSES[misuse]):
            bill(7)
    assert ([each.memo for each in Transfer.objects.all()], records()) == (["of the caller"], 0)


def test_a_view_cannot_commit_another_database_by_ending_its_block(site, in_atomic_requests, other, mode):
    def handle(call):
        Transfer.objects.using(other).create(kind=Transfer.Kind.DEPOSIT)
        transaction.atomic(using=other).__exit__(None, None, None)
        return Reply(201)

    in_atomic_requests(True, other)
    site.add(viewset(handle, {"mode": mode}))
    assert (site.send().status_code, rows(), records()) == (500, 0, 0)
