"""What the tests with processes and connections of their own have in common."""

from __future__ import annotations

from collections.abc import Iterator
from uuid import uuid4

import psycopg
import pytest
from django.db import connection, connections
from django.test import TransactionTestCase
from psycopg import sql

from example_project.payments import ledger

from .commits import delete_everything, validate_databases
from .crowds import Crowd
from .payer import Payer


@pytest.fixture
def quick_flush(monkeypatch):
    if connection.vendor == "sqlite":
        pytest.skip("SQLite has one writer")
    monkeypatch.setattr(TransactionTestCase, "_fixture_teardown", delete_everything)


@pytest.fixture
def committed_on_server(quick_flush, transactional_db):
    """COMMIT commits. The books are looked at when the test is over."""
    yield
    assert ledger.is_balanced()


@pytest.fixture
def payer(committed_on_server):
    return Payer()


@pytest.fixture
def crowd(committed_on_server):
    with Crowd() as crowd:
        yield crowd


@pytest.fixture(autouse=True)
def what_the_server_says(request):
    """Shown by pytest beside a failure."""
    if "api" not in request.fixturenames:
        yield
        return
    api = request.getfixturevalue("api")
    said = len(api.log())
    yield
    print(api.log()[said:])


@pytest.fixture
def any_alias(monkeypatch):
    """Before ``db``: a test may use aliases that it makes itself."""
    monkeypatch.setattr(TransactionTestCase, "_add_databases_failures", validate_databases)
    monkeypatch.setattr(TransactionTestCase, "_remove_databases_failures", lambda: None)


@pytest.fixture
def two_aliases(settings, monkeypatch):
    """A second alias of the same database; what was asked of it is told by its connection."""
    monkeypatch.setitem(settings.DATABASES, "other", connections["default"].settings_dict)
    settings.IDEMPOTENCY = {"DATABASES": ("default", "other"), "ADMIN_DATABASES": ("default", "other")}
    connections["other"] = connections["default"]
    yield
    del connections["other"]


@pytest.fixture
def empty_database() -> Iterator[str]:
    """The URL of a new database next to the one of the settings."""
    parameters = connection.get_connection_params()
    name = f"empty_{uuid4().hex[:12]}"
    server = {key: parameters[key] for key in ("host", "port", "user", "password") if parameters.get(key)}
    with psycopg.connect(**server, dbname="postgres", autocommit=True) as admin:
        admin.execute(sql.SQL("CREATE DATABASE {}").format(sql.Identifier(name)))
        info = admin.info
        word = f":{info.password}" if info.password else ""
        try:
            yield f"postgres://{info.user}{word}@{info.host}:{info.port}/{name}"
        finally:
            admin.execute(sql.SQL("DROP DATABASE {} WITH (FORCE)").format(sql.Identifier(name)))
