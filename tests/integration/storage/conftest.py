"""A session and a missing partition for the tests of the PostgreSQL store."""

import pytest

from django_idempotency.storage.retention.coverage import make_ahead
from django_idempotency.storage.retention.partitions import read_intervals
from django_idempotency.transactions.connecting import own_connection
from tests.support.databases.keys import Keys


@pytest.fixture
def owner(shared_lab):
    return Keys(shared_lab.session())


@pytest.fixture
def missing(shared_lab):
    """The interval of what is sealed now for three days, of which the partition is gone."""
    name = shared_lab.ask(
        "SELECT 'idempotency_key_sealed_' || to_char((now() + interval '3 days') AT TIME ZONE 'UTC', 'YYYYMMDD')"
    )
    with own_connection(shared_lab.aliases[0]) as connection:
        _, before = read_intervals(connection)
        shared_lab.do(f"DROP TABLE {name}")
        _, after = read_intervals(connection)
    (interval,) = set(before) - set(after)
    yield interval
    make_ahead(shared_lab.aliases[0])
