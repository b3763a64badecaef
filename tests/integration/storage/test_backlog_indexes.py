"""The migration that indexes the backlog, in a shop that goes on serving."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from django.apps import apps
from django.core.management import CommandError, call_command
from django.db import OperationalError, connections

from django_idempotency.core.states import IdempotencyMode
from django_idempotency.management.without_migrations import replace_plain_tables
from django_idempotency.storage import backlog, backlog_indexes
from django_idempotency.storage.after_migrate import adapt_after_migrate
from tests.support.databases.backends import on_mariadb
from tests.support.databases.keys import Keys, new_claim

pytestmark = pytest.mark.wide

INDEXES = """
FROM pg_index JOIN pg_class ON oid = indexrelid
WHERE relnamespace = current_schema()::regnamespace AND starts_with(relname, 'idempotency_backlog')
"""


def migrate(alias, *target, **options):
    call_command("migrate", "django_idempotency", *target, database=alias, verbosity=0, **options)


def validity(lab):
    return [is_valid for (is_valid,) in lab.rows(f"SELECT indisvalid {INDEXES}")]


@pytest.fixture
def unindexed(lab):
    migrate(lab.aliases[0], "0005")
    assert validity(lab) == []
    return Keys(lab.session())


def test_requests_are_served_while_the_migration_waits_for_a_slow_one(lab, unindexed):
    def migrate_and_close(alias):
        with closing(connections[alias]):
            migrate(alias)

    with ThreadPoolExecutor() as pool, unindexed.atomic():
        unindexed.own(new_claim(lease=-3600.0))
        migration = pool.submit(migrate_and_close, lab.session())
        lab.until_waiting()
        Keys(lab.session()).sealed(new_claim())
        Keys(lab.session()).own(new_claim(lease=-3600.0))
    migration.result()
    assert validity(lab) == [True, True]
    assert backlog.count_due(unindexed.alias, backlog.NO_OPERATION, limit=9) == 2


def test_the_invalid_index_of_an_interrupted_migration_is_built_again(lab, unindexed):
    with unindexed.atomic():
        unindexed.own(new_claim())
        with pytest.raises(OperationalError, match="lock timeout"):
            migrate(lab.session(server={"lock_timeout": "50ms"}))
    assert validity(lab) == [False]
    migrate(unindexed.alias)
    assert validity(lab) == [True, True]


def test_the_indexes_can_be_added_inside_a_transaction(lab, unindexed):
    unindexed.own(new_claim())
    with unindexed.atomic():
        migrate(unindexed.alias)
    assert validity(lab) == [True, True]


def test_a_table_that_is_flat_already_gets_the_indexes(lab, settings):
    (alias,) = lab.aliases
    settings.IDEMPOTENCY = {"DATABASES": [alias], "FLAT_DATABASES": [alias]}
    adapt_after_migrate(alias)
    migrate(alias, "0005")
    assert validity(lab) == []
    migrate(alias)
    assert validity(lab) == [True, True]


@pytest.mark.parametrize(("mode", "is_indexed"), [(IdempotencyMode.ATOMIC, False), (IdempotencyMode.LEASED, True)])
def test_only_a_claim_that_is_not_atomic_is_written_to_an_index(lab, mode, is_indexed):
    size = f"SELECT sum(pg_relation_size(oid)) {INDEXES}"
    lab.do("TRUNCATE idempotency_key_in_flight")
    empty = lab.ask(size)
    Keys(lab.session()).sealed(new_claim(mode=mode))
    assert (lab.ask(size) > empty) is is_indexed


@pytest.fixture
def without_columns(keys):
    migrate(keys.alias, "0005")
    claim = keys.own(new_claim(lease=-3600.0))
    yield keys
    migrate(keys.alias)
    keys.release(claim)


@on_mariadb
def test_the_migration_gives_way_to_a_long_transaction(without_columns, rival, monkeypatch):
    monkeypatch.setattr(backlog_indexes, "_TRIES", 1)
    with rival.undone():
        rival.own(new_claim())
        with pytest.raises(CommandError, match="Migrate again"):
            migrate(without_columns.alias)


@on_mariadb
def test_a_migration_that_was_interrupted_after_the_columns_adds_the_indexes(without_columns):
    def interrupt(execute, statement, *more):
        if "ADD INDEX" in statement:
            raise InterruptedError
        return execute(statement, *more)

    alias = without_columns.alias
    with connections[alias].execute_wrapper(interrupt), pytest.raises(InterruptedError):
        migrate(alias)
    migrate(alias)
    assert backlog.NO_OPERATION in backlog.find_due_systems(alias)


@on_mariadb
def test_a_table_that_was_made_without_migrations_can_be_swept(without_columns, settings):
    settings.MIGRATION_MODULES = {"django_idempotency": None}
    replace_plain_tables(apps.get_app_config("django_idempotency"), without_columns.alias)
    settings.MIGRATION_MODULES = {}
    assert backlog.NO_OPERATION in backlog.find_due_systems(without_columns.alias)
