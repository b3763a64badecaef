"""Setups that do their harm in silence, and that the settings or the catalog prove."""

from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from django_idempotency.checks.registered import check_databases, check_settings
from django_idempotency.http import idempotent_view
from tests.acceptance.scenarios.transaction_helpers import postgres_only

from .helpers import by_header, ids, plain_view

pytestmark = pytest.mark.wide


def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)


@postgres_only
@pytest.mark.parametrize("tables", ["ALL TABLES", "TABLES IN SCHEMA public", "TABLE idempotency_key"])
def test_check_and_status_name_a_publication_that_gets_new_partitions(db, tables):
    execute(f"CREATE PUBLICATION shop FOR {tables}")
    assert "W084" in ids(check_databases(["default"]))
    out = StringIO()
    with pytest.raises(CommandError, match="Needs attention"):
        call_command("idempotency", "status", stdout=out)
    assert "W084 The publication 'shop'" in out.getvalue()


@postgres_only
@pytest.mark.parametrize("tables", ["TABLE auth_user", "ALL TABLES WITH (publish_via_partition_root)"])
def test_a_publication_that_names_no_partition_is_not_reported(db, tables):
    execute(f"CREATE PUBLICATION shop FOR {tables}")
    assert "W084" not in ids(check_databases(["default"]))


@pytest.mark.mariadb
def test_a_myisam_table_is_reported(transactional_db, of_views):
    assert "W085" not in ids(check_databases(["default"]))
    execute("ALTER TABLE django_session ENGINE=MyISAM")
    try:
        assert "W085" in ids(check_databases(["default"]))
        of_views(idempotent_view(scope=by_header, mode="at_most_once")(plain_view))
        assert "W085" not in ids(check_databases(["default"]))
    finally:
        execute("ALTER TABLE django_session ENGINE=InnoDB")


def test_an_engine_without_savepoints_is_reported(monkeypatch):
    monkeypatch.setattr(connection.features, "uses_savepoints", False)
    assert ids(check_settings()) == {"W086"}
