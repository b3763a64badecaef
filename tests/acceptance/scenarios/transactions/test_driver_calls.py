"""The savepoints of a key keep their place among the driver's own calls, and hide no statement from a log."""

import logging
from contextlib import nullcontext, suppress

import pytest
from django.contrib.auth.models import Group
from django.db import IntegrityError, connection, transaction
from django.test.utils import CaptureQueriesContext

from django_idempotency.notices import forget_warnings
from tests.acceptance.scenarios.site import assert_replays, effect, rows
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.databases.observers import tracing_by_subclass

pytestmark = [
    pytest.mark.usefixtures("committed"),
    pytest.mark.skipif(connection.vendor != "postgresql", reason="it is about PostgreSQL's statements"),
]

INSERT = "INSERT INTO auth_group (name) VALUES (%s)"


def copy(cursor, name):
    with cursor.copy("COPY auth_group (name) FROM STDIN") as rows_in:
        rows_in.write_row([name])


def copy_in_a_block_that_fails(cursor):
    with suppress(KeyError), transaction.atomic(savepoint=False):
        copy(cursor, "copied")
        raise KeyError


def copy_between_blocks(cursor):
    Group.objects.bulk_create([Group(name="before")])
    copy(cursor, "copied")
    with suppress(KeyError), transaction.atomic(savepoint=False):
        copy(cursor, "undone")
        raise KeyError


def write_in_a_pipeline(cursor):
    with connection.connection.pipeline():
        for name in ("one", "two"):
            cursor.execute(INSERT, [name])


def write_in_blocks_of_the_driver(cursor):
    Group.objects.bulk_create([Group(name="before")])
    with connection.connection.transaction():
        cursor.execute(INSERT, ["kept"])
    with suppress(KeyError), connection.connection.transaction():
        cursor.execute(INSERT, ["undone"])
        raise KeyError


def read_the_last_result(cursor):
    cursor.execute(f"{INSERT}; SELECT count(*) FROM auth_group", ["counted"])
    while cursor.nextset():
        pass
    return cursor.fetchone()[0]


@pytest.mark.parametrize(
    "act",
    [
        copy_in_a_block_that_fails,
        copy_between_blocks,
        write_in_a_pipeline,
        write_in_blocks_of_the_driver,
        read_the_last_result,
    ],
)
def test_the_drivers_own_calls_work_as_without_a_key(site, mode, act):
    def handle(call):
        effect()
        with connection.cursor() as cursor:
            return Reply(201, {"result": act(cursor)})

    def send(key):
        Group.objects.all().delete()
        response = site.send(key)
        return response, (response.status_code, response.json(), sorted(Group.objects.values_list("name")))

    site.add(viewset(handle, {"mode": mode, "required": False}))
    _, without_key = send(None)
    first, with_key = send("a-key")
    assert (with_key, first.status_code, rows()) == (without_key, 201, 2)
    assert_replays(site.send(), first)


def write_twice(call):
    Group.objects.create(name="one")
    Group.objects.bulk_create([Group(name="two")])
    return Reply(201)


def test_the_log_of_queries_shows_the_statements_of_the_view(site, mode):
    site.add(viewset(write_twice, {"mode": mode}))
    with CaptureQueriesContext(connection) as queries:
        site.send()
    shown = [each["sql"] for each in queries if "auth_group" in each["sql"]]
    assert [(sql.split()[0], ";" in sql) for sql in shown] == [("INSERT", False)] * 2


def test_a_tracer_sees_the_statements_of_the_view_and_few_savepoints(site, mode):
    def handle(call):
        for number in range(20):
            Group.objects.create(name=f"{number}")
            with transaction.atomic(savepoint=False):
                transaction.on_commit(lambda: None)
        return Reply(201)

    site.add(viewset(handle, {"mode": mode}))
    with tracing_by_subclass() as traced:
        assert site.send().status_code == 201
    assert [sql.split()[0] for sql in traced if "auth_group" in sql] == ["INSERT"] * 20
    assert len({sql for sql in traced if sql.startswith("SAVEPOINT")}) <= 3


def test_a_tracer_sees_no_savepoint_of_a_block_and_an_inner_block_still_fails_alone(site, mode):
    def handle(call):
        with transaction.atomic():
            traced.clear()
            for name in ("a", "a", "b"):
                with suppress(IntegrityError), transaction.atomic():
                    Group.objects.create(name=name)
            return Reply(201, [sql.split()[0] for sql in traced])

    site.add(viewset(handle, {"mode": mode}))
    with tracing_by_subclass() as traced:
        assert site.send().json() == ["INSERT", "INSERT", "ROLLBACK", "INSERT"]
    assert sorted(Group.objects.values_list("name", flat=True)) == ["a", "b"]


@pytest.mark.parametrize(
    ("writes", "block", "is_logged"),
    [(64, nullcontext, False), (70, nullcontext, True), (70, transaction.atomic, False)],
)
def test_many_writes_are_logged_once_and_one_block_avoids_their_subtransactions(site, caplog, writes, block, is_logged):
    def handle(call):
        with block():
            for number in range(writes // 2):
                Group.objects.create(name=f"{number}")
                Group.objects.bulk_create([Group(name=f"{number} in bulk")])
        return Reply(201)

    forget_warnings()
    site.add(viewset(handle, {}))
    for key in ("one", "two"):
        Group.objects.all().delete()
        assert site.send(key).status_code == 201
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(DISTINCT xmin::text) FROM auth_group")  # Each subtransaction has its own id.
        assert cursor.fetchone()[0] == (1 if block is transaction.atomic else writes)
    warnings = [each for each in caplog.records if each.levelno == logging.WARNING and "than 64" in each.getMessage()]
    assert len(warnings) == is_logged
