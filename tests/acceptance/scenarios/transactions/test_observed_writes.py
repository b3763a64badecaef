"""Under a tracer, the query log or an execute wrapper, a write travels with its savepoint, and acts as without one."""

from contextlib import nullcontext, suppress
from inspect import isfunction

import pytest
from django.contrib.auth.models import Group
from django.db import DatabaseError, IntegrityError, connection, transaction

from tests.acceptance.scenarios.site import assert_replays
from tests.acceptance.scenarios.surroundings import adding_to_each_statement
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.databases.observers import SENDERS, TRACERS, WRAPPERS, connecting_with, wrapping
from tests.support.databases.wire import Wire
from tests.support.processes.poolers import pgbouncer

pytestmark = [
    pytest.mark.wide,
    pytest.mark.usefixtures("committed"),
    pytest.mark.skipif(connection.vendor != "postgresql", reason="it is about PostgreSQL's statements"),
]

OBSERVERS = {"none": nullcontext, **TRACERS, **WRAPPERS, **SENDERS}
INSERT = "INSERT INTO auth_group (name) VALUES (%s) RETURNING name"


def names():
    return sorted(Group.objects.values_list("name", flat=True))


def write_and_fail(call):
    """Answer with all that the view can see of its results."""
    Group.objects.create(name="first")
    with pytest.raises(IntegrityError):
        Group.objects.create(name="first")
    with connection.cursor() as cursor:
        cursor.execute(INSERT, ["100% -- ;"])
        seen = [cursor.rowcount, cursor.statusmessage, cursor.fetchall()]
        seen.append([each.fetchall() for each in cursor.set_result(0).results()])
        with pytest.raises(IntegrityError):
            cursor.execute(INSERT, ["first"])
        cursor.execute("SELECT 'the same cursor'")
        seen.append(cursor.fetchall())
    seen.append(Group.objects.filter(name="first").update(name="changed"))
    return Reply(201, seen)


def assert_as_without_a_key(site, mode, observer):
    site.add(viewset(write_and_fail, {"mode": mode, "required": False}))
    Group.objects.all().delete()
    with observer():
        without_key = site.send(None).json()
        Group.objects.all().delete()
        first = site.send()
        assert (first.status_code, first.json()) == (201, without_key)
        assert_replays(site.send(), first)
    assert names() == ["100% -- ;", "changed"]


@pytest.mark.parametrize("options", [{}, {"prepare_threshold": 0}], ids=["usual", "prepared"])
def test_results_and_rows_are_those_without_a_key(site, case, mode, options):
    for name, observer in OBSERVERS.items():
        with case(name), connecting_with(**options):
            assert_as_without_a_key(site, mode, observer)


@pytest.mark.thorough
def test_results_and_rows_are_those_without_a_key_behind_pgbouncer(site, case, mode, tmp_path, monkeypatch):
    with pgbouncer(tmp_path, size=3) as port, monkeypatch.context() as patched:
        patched.setitem(connection.settings_dict, "HOST", "127.0.0.1")
        patched.setitem(connection.settings_dict, "PORT", port)
        for name, observer in OBSERVERS.items():
            with case(name), connecting_with():
                assert_as_without_a_key(site, mode, observer)


def test_a_5xx_rolls_the_writes_back(site, case, mode):
    def handle(call):
        write_and_fail(call)
        return Reply(503)

    for name, observer in OBSERVERS.items():
        with case(name), observer():
            site.add(viewset(handle, {"mode": mode}))
            assert (site.send().status_code, names()) == (503, [])


def test_a_caught_syntax_error_fails_the_request_and_undoes_no_earlier_write_in_silence(site, case, mode):
    def handle(call):
        with connection.cursor() as cursor:
            cursor.execute(INSERT, ["earlier"])
            with suppress(DatabaseError):
                cursor.execute("DELETE FROM auth_group WHERE id IN ()")
        return Reply(201)

    for name, observer in OBSERVERS.items():
        with case(name), observer():
            site.add(viewset(handle, {"mode": mode}))
            assert (site.send().status_code, names()) == (500, [])


def test_a_wrapper_may_replace_a_write_by_a_comment(site, mode):
    def handle(call):
        with wrapping(lambda execute, sql, cursor: execute("-- a dry run", None)), connection.cursor() as cursor:
            cursor.execute(INSERT, ["skipped"])
            seen = [cursor.rowcount, cursor.description]
        Group.objects.create(name="kept")
        return Reply(201, seen)

    site.add(viewset(handle, {"mode": mode}))
    assert (site.send().json(), names()) == ([-1, None], ["kept"])


def count_round_trips(site, key, writes):
    site.urlpatterns.clear()
    site.add(viewset(lambda call: Reply(201, [Group.objects.create(name=f"{key} {n}").pk for n in range(writes)]), {}))
    with Wire(connection) as wire:
        assert site.send(key).status_code == 201
    return len(wire.round_trips)


def count_round_trips_of_ten_writes(site):
    count_round_trips(site, "warm", 1)
    return count_round_trips(site, "eleven", 11) - count_round_trips(site, "one", 1)


def test_a_write_takes_one_round_trip_and_its_observer_sees_no_savepoint_in_it(site, case):
    for name, observer in (TRACERS | WRAPPERS).items():
        with case(name):
            Group.objects.all().delete()
            with observer() as seen:
                assert count_round_trips_of_ten_writes(site) == 10
            writes = [sql for sql in seen if '"auth_group"' in sql]
            assert {(sql.split()[0], ";" in sql) for sql in writes} == {("INSERT", False)}


def test_with_server_side_binding_a_write_takes_three_round_trips(site):
    with connecting_with(server_side_binding=True):
        assert count_round_trips_of_ten_writes(site) == 30


@pytest.fixture(params=["_execute_send", "_set_results"])
def renamed_method(request, monkeypatch):
    """A release of psycopg in which this private method has another name."""
    from django.db.backends.postgresql.base import Cursor

    old, new = request.param, f"{request.param}_renamed"
    for cls in Cursor.__mro__:
        for function in filter(isfunction, vars(cls).values()):
            code = function.__code__
            if old in code.co_names:
                renamed = tuple(new if name == old else name for name in code.co_names)
                monkeypatch.setattr(function, "__code__", code.replace(co_names=renamed))
        if old in vars(cls):
            monkeypatch.setattr(cls, new, vars(cls)[old], raising=False)
            monkeypatch.delattr(cls, old)
    assert not hasattr(Cursor, old)


def test_if_psycopg_lacks_a_private_name_the_savepoint_is_sent_apart(site, mode, renamed_method):
    assert_as_without_a_key(site, mode, nullcontext)
    assert count_round_trips_of_ten_writes(site) == 30


def test_a_setting_that_a_wrapper_adds_is_read_once_for_a_block(site):
    def handle(call):
        with adding_to_each_statement("ann"), transaction.atomic():
            for number in range(writes):
                Group.objects.create(name=f"{writes} {number}")
        with connection.cursor() as cursor:
            cursor.execute("SELECT current_setting('app.user', true)")
            return Reply(201, [cursor.fetchone()[0] or ""])

    site.add(viewset(handle, {}))
    trips = {}
    for writes in (2, 1, 11):
        with Wire(connection) as wire:
            assert site.send(f"{writes}").json() == [""]
        trips[writes] = len(wire.round_trips)
    assert trips[11] - trips[1] == 10
