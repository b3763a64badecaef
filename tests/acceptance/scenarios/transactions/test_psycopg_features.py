"""The t-strings, result sets and transaction blocks of psycopg 3.3 work under a key as they do without one."""

from contextlib import contextmanager, suppress

import pytest
from django.contrib.auth.models import Group
from django.db import DataError, IntegrityError, ProgrammingError, connection, transaction
from psycopg import sql
from rest_framework.response import Response
from rest_framework.views import APIView

from django_idempotency.drf import IdempotencyMixin
from tests.acceptance.scenarios.kinds_of_write import INSERT, unique
from tests.acceptance.scenarios.site import Handling, effect, rows
from tests.acceptance.scenarios.transaction_helpers import postgres_only
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.databases.advisory_locks import NumberRace, find_locks, query

pytestmark = [postgres_only, pytest.mark.wide, pytest.mark.usefixtures("committed")]

TABLE, SETTING, LOCK = "auth_group", "shop.tenant", 7
LIKE_SQL = "50% -- '; DELETE FROM auth_group; SELECT pg_advisory_unlock(7); SET ROLE nobody"


def execute(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


def read_setting():
    return query(t"SELECT coalesce(current_setting({SETTING}, true), '')")[0][0]


def select_value():
    return query(t"SELECT {LIKE_SQL}::text WHERE 'a' LIKE '%'")


def select_by_parts():
    condition = t"{sql.Identifier('name'):i} = {LIKE_SQL:l}"
    return query(t"SELECT {sql.SQL('count(*)'):q} FROM {TABLE:i} WHERE {condition:q}")


def catch_duplicate():
    insert = t"INSERT INTO {TABLE:i} (name) VALUES ({unique('twice')})"
    execute(insert)
    with pytest.raises(IntegrityError):
        execute(insert)
    return Group.objects.filter(name__startswith="twice").delete()[0]


def catch_wrong_values():
    for statement in (t"SELECT {object()}", t"SELECT {5:i}", t"SELECT {5:q}"):
        with pytest.raises(ProgrammingError):
            execute(statement)


def set_in_block():
    with transaction.atomic():
        execute(t"SELECT set_config({SETTING}, {'50%'}, {True})")
        inside = read_setting()
    return [inside, read_setting()]


def read_each_result():
    with connection.cursor() as cursor:
        cursor.execute(f"{INSERT} RETURNING 7", [unique("results")])
        return [each.fetchall() for each in cursor.results()]


def choose_results():
    with connection.cursor() as cursor:
        cursor.execute(f"{INSERT} RETURNING 7", [unique("results")])
        return [cursor.rowcount, cursor.set_result(0).fetchall(), next(cursor.set_result(-1)), cursor.nextset()]


def read_status_of_block():
    connection.ensure_connection()
    with connection.connection.transaction() as block:
        inside = block.status.name
        Group.objects.create(name=unique("block"))
    return [inside, block.status.name]


@pytest.mark.parametrize(
    "work",
    [
        select_value,
        select_by_parts,
        catch_duplicate,
        catch_wrong_values,
        set_in_block,
        read_each_result,
        choose_results,
        read_status_of_block,
    ],
)
def test_a_view_answers_as_without_a_key(site, mode, work):
    site.add(viewset(Handling(lambda call: Reply(201, {"found": work()})), {"mode": mode, "required": False}))
    site.client("ann").raise_request_exception = True
    without, under_key = site.send(None), site.send()
    assert (under_key.status_code, under_key.json()) == (201, without.json())


def test_a_value_of_a_t_string_is_not_taken_for_a_write(site):
    site.add(viewset(Handling(lambda call: select_value() and Reply(400, {}), lambda call: Reply()), {}))
    assert [site.send().status_code for _ in range(2)] == [400, 201]


@contextmanager
def locked():
    execute(t"SELECT pg_advisory_lock({LOCK})")
    try:
        yield
    finally:
        execute(t"SELECT pg_advisory_unlock({LOCK})")


def test_an_unlock_by_a_t_string_waits_for_the_commit(site, mode):
    race = NumberRace(locked)
    site.add(viewset(Handling(lambda call: race.take_number() or Reply()), {"mode": mode}))
    site.client("ann")
    assert race.run(site.send) == ["1", "2"]


def test_an_unlock_by_a_t_string_is_sent_after_a_failed_query(site):
    def handle(call):
        with locked(), suppress(DataError):
            query("SELECT 1 / 0")
        return Reply(400, {})

    site.add(viewset(Handling(handle), {}))
    assert (site.send().status_code, find_locks()) == (400, [])


def test_a_reset_by_a_t_string_outlasts_the_rollback(site):
    class View(IdempotencyMixin, APIView):
        def post(self, request):
            effect()
            return Response(status=500)

        def finalize_response(self, *args, **kwargs):
            execute(t"SELECT set_config({SETTING}, {''}, {False})")
            return super().finalize_response(*args, **kwargs)

    site.add(View.as_view())
    site.client("ann")
    execute(f"SET {SETTING} = 'ann'")
    assert (site.send().status_code, rows(), read_setting()) == (500, 0, "")
