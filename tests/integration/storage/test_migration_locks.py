"""A migration of this app gives up waiting for a lock, because requests would wait behind it."""

from contextlib import nullcontext

import pytest
from django.core.management import CommandError, call_command
from django.db import connection, connections, migrations, transaction
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState

from django_idempotency.migrations._waiting import ImpatientMigration
from django_idempotency.models import StagedTask

APP = "django_idempotency"
IS_MYSQL = connection.vendor == "mysql"
READ_LIMIT = (
    "SELECT @@lock_wait_timeout" if IS_MYSQL else "SELECT extract(epoch FROM current_setting('lock_timeout')::interval)"
)

pytestmark = pytest.mark.wide


@pytest.fixture
def server(request):
    if connection.vendor == "sqlite":
        pytest.skip("SQLite has a time-out of its own")
    return request.getfixturevalue("backend").laboratory if IS_MYSQL else request.getfixturevalue("lab")


def open_session(server, *, limit):
    alias = server.session()
    server.do(f"SET lock_wait_timeout = {limit}" if IS_MYSQL else f"SET lock_timeout = '{limit}s'", alias=alias)
    return alias


def migrate(alias, *target):
    call_command("migrate", APP, *target, database=alias, verbosity=0)


@pytest.mark.full
def test_migrate_beside_a_dump_gives_up_and_can_be_repeated(server):
    alias, dump = open_session(server, limit=20), server.session()
    migrate(alias, "0010")
    try:
        with transaction.atomic(using=dump):
            StagedTask.objects.using(dump).count()
            with pytest.raises(CommandError, match=r"0011.*Repeat migrate"):
                migrate(alias)
        assert server.ask(READ_LIMIT, alias=alias) == 20
    finally:
        migrate(alias)
    assert not StagedTask.objects.using(alias).filter(scope="ann").exists()


def test_each_migration_since_0011_limits_its_wait():

    found = MigrationLoader(None).disk_migrations
    later = [each for (app, name), each in found.items() if app == APP and name >= "0011"]
    assert {isinstance(each, ImpatientMigration) for each in later} == {True}


@pytest.mark.parametrize("direction", ["apply", "unapply"])
@pytest.mark.parametrize("is_atomic", [True, False])
@pytest.mark.parametrize(("of_session", "of_migration"), [(20, 5), (2, 2)])
def test_the_limit_covers_deferred_statements_and_ends_with_the_migration(
    server, direction, is_atomic, of_session, of_migration
):

    def defer(apps, editor):
        editor.deferred_sql.append(f"CREATE TEMPORARY TABLE seen AS {READ_LIMIT} AS seconds")

    alias = open_session(server, limit=of_session)
    migration = ImpatientMigration("0099_later", APP)
    migration.atomic, migration.operations = is_atomic, [migrations.RunPython(defer, defer)]
    # The project's next migration may run in the same transaction.
    with transaction.atomic(using=alias) if is_atomic and not IS_MYSQL else nullcontext():
        with connections[alias].schema_editor(atomic=is_atomic) as editor:
            getattr(migration, direction)(ProjectState(), editor)
        assert server.ask(READ_LIMIT, alias=alias) == of_session
    assert server.ask("SELECT seconds FROM seen", alias=alias) == of_migration
