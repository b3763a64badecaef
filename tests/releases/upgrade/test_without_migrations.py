"""A database whose tables were made from the models, as for the tests of many projects."""

import pytest
from django.db import connection

from tests.support.repository.releases import ROOT

from . import cases
from .workers import running, scratch_database

pytestmark = pytest.mark.wide


@pytest.fixture
def worker(folder):
    with scratch_database(folder) as database, running(ROOT, database, folder) as worker:
        yield worker


def select_ours(schema):
    return schema | {"tables": [line for line in schema["tables"] if "idempotency" in line]}


def test_without_migrations_a_key_works_on_the_schema_of_the_migrations(worker, fresh_schema):
    worker.ask("sync_without_migrations")
    if connection.vendor != "sqlite":  # which keeps the tables of the models
        assert select_ours(worker.ask("describe")) == select_ours(fresh_schema)
    first, retry = (worker.ask("post", **cases.request("one", "/drf/phased/")) for _ in range(2))
    assert (first["status"], retry["body"]) == (201, first["body"])


def test_without_migrations_a_table_with_rows_is_not_replaced(worker):
    assert worker.ask("sync_without_migrations", with_row=True) == 1
