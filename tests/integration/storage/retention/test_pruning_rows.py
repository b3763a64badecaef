"""Expired rows on a database without partitions: deleted in batches that are ordered, bounded and resumable."""

from datetime import datetime, timedelta
from unittest.mock import Mock

import pytest
from django.db import connections
from django.db.models.signals import post_delete
from django.test.utils import CaptureQueriesContext

from django_idempotency.storage.retention import pruning
from django_idempotency.storage.retention.pruning import PruneOutcome, prune
from django_idempotency.storage.retention.rules import MARGIN
from tests.support.databases.keys import Keys, new_claim, rival_of
from tests.support.databases.laboratory import LaboratoryFile, empty

pytestmark = pytest.mark.wide

HOUR = timedelta(hours=1)


@pytest.fixture
def file(sqlite_file, django_db_blocker):
    with django_db_blocker.unblock():
        made = LaboratoryFile(sqlite_file)
        alias = made.session()
        empty(alias)
        yield made
        empty(alias)
        made.close()


@pytest.fixture
def keys(file):
    return Keys(file.aliases[0])


@pytest.fixture
def small(monkeypatch):
    monkeypatch.setattr(pruning, "_CHUNK", 3)
    monkeypatch.setattr(pruning, "_FOUND_AT_ONCE", 7)


def expired(keys, count=1, ago=2 * HOUR):
    """The longest expired first."""
    return [
        keys.sealed(new_claim(), retention=-(ago + timedelta(minutes=count - number)).total_seconds())
        for number in range(count)
    ]


def there(keys, claims):
    return [keys.count(claim) for claim in claims]


def outcome(keys, **how):
    return [(each.name, each.outcome, each.rows) for each in prune(keys.alias, **how)]


def test_what_has_expired_goes_and_nothing_else(keys):
    gone = expired(keys, 3)
    kept = [keys.sealed(new_claim()), *expired(keys, ago=MARGIN - timedelta(minutes=2)), keys.own(new_claim())]
    lapsed = keys.lapsed(new_claim())
    assert outcome(keys, dry_run=True) == [("idempotency_key", PruneOutcome.DUE, 3)]
    assert outcome(keys) == [("idempotency_key", PruneOutcome.DELETED, 3)]
    assert there(keys, gone) == [0, 0, 0]
    assert there(keys, [*kept, lapsed]) == [1, 1, 1, 1], "the margin, and what is in flight, however old"
    assert outcome(keys) == outcome(keys, dry_run=True) == [], "of what did not go nothing is said"


@pytest.mark.full
def test_nothing_goes_by_one_of_two_clocks(keys, monkeypatch):
    """The pruner may run on another machine than the database. Its clock has jumped ahead."""
    kept = keys.sealed(new_claim())
    monkeypatch.setattr(pruning, "datetime", Mock(now=lambda zone: datetime.now(zone) + timedelta(days=99)))
    assert outcome(keys) == []
    assert there(keys, [kept]) == [1]


def test_in_batches_the_oldest_first_and_resumable(keys, small, monkeypatch):
    claims = expired(keys, 10)
    seen = []

    def stop(done, of):
        seen.append(done)
        if done == 6:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        list(prune(keys.alias, progress=stop))
    assert seen == [3, 6]
    assert there(keys, claims) == [0] * 6 + [1] * 4
    assert outcome(keys) == [("idempotency_key", PruneOutcome.DELETED, 4)]


def test_every_batch_is_a_transaction_of_its_own(keys, small):
    expired(keys, 7)
    with CaptureQueriesContext(connections[keys.alias]) as captured:
        outcome(keys)
    queries = [query["sql"] for query in captured.captured_queries]
    statements = [query.split()[0] for query in queries if "idempotency_outcome_count" not in query]
    assert statements.count("DELETE") == statements.count("BEGIN") == statements.count("COMMIT") == 3
    assert not connections[keys.alias].in_atomic_block


def test_between_batches_others_can_write(keys, file, small, monkeypatch):
    """Who waits for the lock of SQLite sleeps, and would miss its turn if the next batch began at once."""
    expired(keys, 7)
    others = Keys(file.session(options={"timeout": 0}))
    written, pauses = [], []

    def sleep(seconds):
        pauses.append(seconds)
        written.append(others.sealed(new_claim()))

    monkeypatch.setattr(pruning.time, "sleep", sleep)
    assert outcome(keys) == [("idempotency_key", PruneOutcome.DELETED, 7)]
    assert pauses == [0.1, 0.1]
    assert there(keys, written) == [1, 1]


def test_a_key_that_is_claimed_again_before_its_batch_survives(keys, small):
    claims = expired(keys, 4)
    rival = Keys(keys.alias)
    again = rival_of(claims[-1])

    def meanwhile(done, of):
        if not rival.count(again) or rival.store.find(again.id).owner_token != again.owner_token:
            rival.sealed(again)

    assert [each.rows for each in prune(keys.alias, progress=meanwhile)] == [3]
    assert there(keys, claims) == [0, 0, 0, 1]
    assert keys.store.find(again.id).owner_token == again.owner_token


def test_without_time_zone_support_the_hour_is_the_same(file, settings):
    settings.USE_TZ, settings.TIME_ZONE = False, "Pacific/Auckland"
    keys = Keys(file.session())
    (gone,), (kept,) = expired(keys), expired(keys, ago=MARGIN - timedelta(minutes=2))
    assert outcome(keys) == [("idempotency_key", PruneOutcome.DELETED, 1)]
    assert there(keys, [gone, kept]) == [0, 1]


def test_an_audit_log_of_deletions_gets_no_responses(keys):
    gone, heard = expired(keys), []

    def audit(instance, **_):
        heard.append(instance)

    post_delete.connect(audit)
    try:
        outcome(keys)
    finally:
        post_delete.disconnect(audit)
    assert (there(keys, gone), heard) == ([0], [])
