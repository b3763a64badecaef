"""What the package assumes about how ``atomic()`` and a failed write change a connection."""

from contextlib import suppress
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import Group
from django.db import IntegrityError, connections, transaction
from django.db.utils import ConnectionHandler
from django.test.utils import CaptureQueriesContext

from django_idempotency.internals.django import db, db_patches

pytestmark = pytest.mark.wide


@pytest.fixture
def connection(transactional_db):
    with transaction.atomic():
        yield connections["default"]


@pytest.fixture
def observe(connection):
    yield lambda on_entry=list, on_failed_write=id: db_patches.observe(connection, on_entry, on_failed_write)
    db_patches.stop_observing(connection)


def test_a_block_is_reported_once_it_is_counted_and_has_its_savepoint(connection, observe):
    seen = []
    observe(on_entry=lambda: seen.append((db.count_blocks(connection), db.lacks_savepoint(connection))))
    with transaction.atomic(), transaction.atomic(savepoint=False):
        assert seen == [(2, False), (3, True)]


@pytest.mark.parametrize("fails", [False, True])
def test_a_block_that_was_given_a_savepoint_ends_like_one_that_made_it(connection, monkeypatch, fails):
    savepoint, release = connection.savepoint(), Mock(wraps=connection.savepoint_commit)
    monkeypatch.setitem(vars(connection), "savepoint_commit", release)
    with suppress(LookupError), transaction.atomic(savepoint=False):
        db.give_savepoint(connection, savepoint)
        Group.objects.create(name="new")
        transaction.on_commit(list)
        if fails:
            raise LookupError
    release.assert_called_once_with(savepoint)
    assert Group.objects.count() == len(db.hooks_of(connection)) == (0 if fails else 1)


@pytest.mark.parametrize(
    "write",
    [lambda: Group.objects.create(name="used"), lambda: Group.objects.filter(name="other").update(name="used")],
    ids=["save", "update"],
)
def test_a_failed_write_is_reported_after_it_has_marked_the_transaction(connection, observe, write):
    Group.objects.bulk_create([Group(name="used"), Group(name="other")])
    seen = []
    observe(on_failed_write=lambda error: seen.append((error, connection.get_rollback(), db.count_blocks(connection))))
    with pytest.raises(IntegrityError) as raised:
        write()
    assert seen == [(raised.value, True, 1)]
    assert connection.rollback_exc is raised.value


def test_sqlite_reads_its_mode_from_the_connection_at_each_begin(django_db_blocker):
    entries = {"default": {}, "lite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
    lite = ConnectionHandler(entries)["lite"]
    with django_db_blocker.unblock(), db.beginning_as_writer(lite), CaptureQueriesContext(lite) as queries:
        lite.set_autocommit(False, force_begin_transaction_with_broken_autocommit=True)
    lite.connection.close()
    assert ([each["sql"] for each in queries], lite.transaction_mode) == (["BEGIN IMMEDIATE"], None)
