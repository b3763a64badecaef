"""The connections that the tests of the PostgreSQL store share."""

from __future__ import annotations

import pytest

from django_idempotency.retention.coverage import make_ahead
from django_idempotency.retention.partitions import create_partitions, read_intervals
from django_idempotency.transactions.connecting import own_connection
from tests.support.crowds import Crowd
from tests.support.keys import Keys

LOCK_NOT_AVAILABLE = "55P03"
PATIENT = 20.0  # seconds; nobody waits that long unless something is wrong


@pytest.fixture
def crowd():
    with Crowd(8) as crowd:
        yield crowd


@pytest.fixture
def owner(shared_lab):
    return Keys(shared_lab.session())


@pytest.fixture
def rival(shared_lab):
    return Keys(shared_lab.session())


THREE_DAYS = 3 * 86400.0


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


def attach(lab, interval):
    with own_connection(lab.aliases[0]) as connection:
        create_partitions(connection, [interval])
