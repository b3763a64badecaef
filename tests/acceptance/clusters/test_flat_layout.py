"""The table without partitions that Citus needs, on plain PostgreSQL."""

import pytest
from django.db import connection

from django_idempotency.conf import problems

from .ledgers import FLAWLESS, REFUSED_THEN_ANSWERED, SWEPT_THEN_PRUNED, Ledger, execute

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.timeout(600),
    pytest.mark.skipif(connection.vendor != "postgresql", reason="needs PostgreSQL"),
]


@pytest.fixture
def flat(empty_database):
    execute(empty_database, "CREATE SCHEMA acme")
    return Ledger(empty_database, "acme", FLAT_DATABASES=["default"])


@pytest.mark.parametrize(
    ("scenario", "expected"),
    [("duplicates", FLAWLESS), ("slow_owners", REFUSED_THEN_ANSWERED), ("upkeep", SWEPT_THEN_PRUNED)],
)
def test_a_flat_table_keeps_the_promise(flat, scenario, expected):
    flat.run("install")
    assert flat.run(scenario) == expected


def test_a_flat_table_keeps_a_copy_of_each_release(flat):
    flat.run("install")
    assert flat.run("releases") == [200, 1000, 1000]


def test_flattening_keeps_records_and_workers_of_the_other_layout_run_nothing(flat):
    partitioned = Ledger(flat.url, flat.schema)
    partitioned.run("install")
    assert flat.run("statuses") == [[503] * 3, 0, ["E081"]]
    assert partitioned.run("statuses") == [[200] * 3, 3, []]
    flat.run("install")
    assert flat.run("statuses") == [[200] * 3, 0, []]
    assert partitioned.run("statuses") == [[503] * 3, 0, ["E081"]]


def test_a_flat_table_is_refused_without_time_zones(settings):
    settings.USE_TZ, settings.IDEMPOTENCY = False, {"FLAT_DATABASES": ["default"]}
    assert "needs USE_TZ" in problems()[0][0]
