"""PostgreSQL: the optional index on the callers, built with the manual's statements as they are printed."""

import random
from datetime import timedelta

import psycopg
import pytest
from django.db import connections, transaction
from django.utils import timezone

from django_idempotency.investigation.finding import Search
from django_idempotency.investigation.other_requests import find_others
from django_idempotency.models import IdempotencyKey
from django_idempotency.storage.after_migrate import adapt_after_migrate
from django_idempotency.storage.retention.intervals import Interval
from django_idempotency.storage.retention.partitions import create_partitions
from tests.support.databases.callers_index import build_index, start_building
from tests.support.databases.records import PAY, claim
from tests.support.processes.poolers import pgbouncer

pytestmark = pytest.mark.full

IS_VALID = "SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass('idempotency_key_callers')"
LEAVES = "SELECT count(*) FROM pg_partition_tree(%s) WHERE isleaf"


@pytest.fixture
def alias(lab):
    return lab.aliases[0]


def seal(alias, caller, key="k"):
    """Move a claim into its partition, as a seal does."""
    record = claim(scope=f"{caller} {PAY}", key=key, using=alias)
    now = timezone.now()
    changes = {"sealed_at": now, "expires_at": now + timedelta(hours=1), "response_status": 201}
    rows = IdempotencyKey.objects.using(alias).filter(pk=record.pk)
    rows.update(state="sealed", lease_expires_at=None, **changes)
    return rows.get()


def test_requests_are_sealed_while_it_is_built_and_an_interrupted_build_is_finished(lab, alias):
    seal(alias, "auth.user:1")
    settings, other = connections[alias].settings_dict, lab.session()
    with transaction.atomic(using=alias):
        seal(alias, "auth.user:2")
        psql = start_building(settings)
        lab.until_waiting()
        seal(other, "auth.user:3")
        cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_progress_create_index WHERE datname = current_database()"
        lab.do(cancel, alias=other)
        assert "canceling" in psql.communicate(timeout=60)[1]
    assert lab.ask(IS_VALID) is None
    build_index(settings)
    assert lab.ask(IS_VALID) is True
    assert lab.ask(LEAVES, "idempotency_key_callers") == lab.ask(LEAVES, "idempotency_key_sealed")


def test_a_new_partition_inherits_it(lab, alias):
    build_index(connections[alias].settings_dict)
    before = lab.ask(LEAVES, "idempotency_key_callers")
    start = timezone.now() + timedelta(days=900)
    with transaction.atomic(using=alias):
        create_partitions(connections[alias], [Interval(start, start + timedelta(days=1))])
    assert (lab.ask(LEAVES, "idempotency_key_callers"), lab.ask(IS_VALID)) == (before + 1, True)


def test_a_second_run_adds_no_index_to_a_new_partition(lab, alias):
    indexes = "SELECT count(*) FROM pg_indexes WHERE schemaname = current_schema()"
    build_index(connections[alias].settings_dict)
    start = timezone.now() + timedelta(days=900)
    with transaction.atomic(using=alias):
        create_partitions(connections[alias], [Interval(start, start + timedelta(days=1))])
    before = lab.ask(indexes)
    build_index(connections[alias].settings_dict)
    assert (lab.ask(indexes), lab.ask(IS_VALID)) == (before, True)


def test_no_time_out_stays_on_the_connection_of_a_pooler(lab, alias, tmp_path):
    entry = connections[alias].settings_dict
    with (
        pgbouncer(tmp_path, size=1, entry=entry) as port,
        psycopg.connect(host="127.0.0.1", port=port, dbname=entry["NAME"], user="any", autocommit=True) as site,
    ):
        site.execute(f"SET search_path = {lab.schema}")  # This stays on the only connection, which psql gets too.
        before = site.execute("SHOW statement_timeout").fetchone()
        build_index(entry | {"HOST": "127.0.0.1", "PORT": port, "OPTIONS": {}})
        assert site.execute("SHOW statement_timeout").fetchone() == before
    assert lab.ask(IS_VALID) is True


def test_a_very_long_scope_is_sealed_and_told_from_one_that_begins_alike(alias):
    build_index(connections[alias].settings_dict)
    # Characters of four bytes, which cannot be compressed.
    long = "".join(map(chr, random.Random(1).choices(range(0x20000, 0x2A000), k=20_000)))
    first, second = seal(alias, f"{long}1", "a"), seal(alias, f"{long}1", "b")
    seal(alias, f"{long}2")
    assert find_others(first, seconds=60).records == [second]
    assert set(Search(alias, callers=[f"{long}1"]).find()) == {first, second}


@pytest.mark.parametrize("is_flat", [False, True])
def test_the_page_of_a_key_and_the_search_by_customer_use_it(lab, alias, settings, is_flat):
    if is_flat:
        settings.IDEMPOTENCY = {"DATABASES": [alias], "FLAT_DATABASES": [alias]}
        adapt_after_migrate(alias)
        for number in range(100, 300):  # In an almost empty table, the planner prefers the index on the expiry.
            seal(alias, f"auth.user:{number}")
    key = seal(alias, "auth.user:5")
    for _ in range(2):
        build_index(connections[alias].settings_dict, is_flat=is_flat)
    lab.do("SET enable_seqscan = off")
    sent = []

    def note(execute, sql, params, many, context):
        if "sealed" in (params or ()) and "LIKE" in sql:
            sent.append((sql, params))
        return execute(sql, params, many, context)

    with connections[alias].execute_wrapper(note):
        find_others(key, seconds=60)
        Search(alias, callers=["alice", "auth.user:5"]).find()
    assert len(sent) == 2
    for sql, params in sent:
        plan = "\n".join(line for (line,) in lab.rows(f"EXPLAIN {sql}", *params))
        assert ("~>=~ 'auth.user:5 '" in plan, "Seq Scan" in plan) == (True, False), plan
