"""What a running tracer shows of a write that travels with its savepoint. ``__main__.py`` starts these tests."""

import pytest
from django.contrib.auth.models import Group
from django.db import IntegrityError, connection

from tests.acceptance.scenarios.site import assert_replays
from tests.acceptance.scenarios.ways import Reply, viewset
from tests.support.databases.wire import Wire

pytestmark = [
    pytest.mark.usefixtures("committed"),
    pytest.mark.skipif(connection.vendor != "postgresql", reason="it is about PostgreSQL's statements"),
]

SLEEP = 0.05
SLOW_WRITE = f"UPDATE auth_group SET name = 'slow' WHERE pg_sleep({SLEEP}) IS NOT NULL RETURNING name"


def test_a_trace_shows_the_sql_of_the_view_and_its_time(site, collect_spans):
    def handle(call):
        Group.objects.create(name="first")
        with pytest.raises(IntegrityError):
            Group.objects.create(name="first")
        with connection.cursor() as cursor:
            cursor.execute(SLOW_WRITE)
            return Reply(201, [cursor.rowcount, cursor.fetchall()])

    site.add(viewset(handle, {}))
    with collect_spans() as spans:
        first = site.send()
    writes = [span for span in spans if "auth_group" in span.sql]
    assert (first.status_code, first.json(), Group.objects.get().name) == (201, [1, [["slow"]]], "slow")
    assert_replays(site.send(), first)
    assert {(span.sql.split()[0], ";" in span.sql) for span in writes} == {("INSERT", False), ("UPDATE", False)}
    assert min(span.seconds for span in writes if span.sql.startswith("UPDATE")) >= SLEEP


def test_a_key_adds_two_round_trips_to_any_number_of_writes(site, collect_spans):
    def count_round_trips(key):
        Group.objects.all().delete()
        with collect_spans(), Wire(connection) as wire:
            assert site.send(key).status_code == 201
        return len(wire.round_trips)

    def handle(call):
        return Reply(201, [Group.objects.create(name=f"{number}").pk for number in range(21)])

    site.add(viewset(handle, {"required": False}))
    count_round_trips("first-of-the-process")
    assert count_round_trips("another") - count_round_trips(None) == 2
