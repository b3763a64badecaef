"""Keys on Citus. These tests crash the coordinator: run them with ``-n0``, on a cluster that nobody needs.

IDEMPOTENCY_CITUS lists a superuser's URLs of the coordinator and two workers, with commas and without a database.
"""

import os
from urllib.parse import urlsplit
from uuid import uuid4

import pytest

from .ledgers import FLAWLESS, REFUSED_THEN_ANSWERED, SWEPT_THEN_PRUNED, Ledger, execute

NODES = os.environ.get("IDEMPOTENCY_CITUS", "").split(",")

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not NODES[0], reason="IDEMPOTENCY_CITUS names no cluster"),
]


@pytest.fixture
def cluster():
    name = f"test_{uuid4().hex}"
    for node in NODES:
        execute(node, f"CREATE DATABASE {name}")
        execute(f"{node}/{name}", "CREATE EXTENSION citus")
        add = "citus_set_coordinator_host" if node == NODES[0] else "citus_add_node"
        execute(f"{NODES[0]}/{name}", f"SELECT {add}(%s, %s)", [urlsplit(node).hostname, urlsplit(node).port or 5432])
    yield f"{NODES[0]}/{name}"
    for node in NODES:
        execute(node, f"DROP DATABASE {name} WITH (FORCE)")


@pytest.fixture
def on_coordinator(cluster):
    ledger = Ledger(cluster)
    ledger.run("install")
    execute(cluster, "SELECT create_distributed_table('entry', 'intent', shard_count => 4)")
    return ledger


def test_keys_on_the_coordinator_survive_its_crash_in_commit(on_coordinator):
    assert on_coordinator.run("crash_in_commit") == FLAWLESS


def test_without_the_trigger_effects_double_and_the_check_fails_until_migrate(on_coordinator):
    execute(on_coordinator.url, "ALTER TABLE idempotency_key_in_flight DISABLE TRIGGER idempotency_two_phase")
    assert on_coordinator.run("errors") == ["E080"]
    assert on_coordinator.run("crash_in_commit")["doubled"]
    on_coordinator.run("install")
    assert on_coordinator.run("errors") == []


@pytest.fixture
def tenant(cluster):
    ledger = Ledger(cluster, "acme", FLAT_DATABASES=["default"])
    execute(cluster, "CREATE SCHEMA acme")
    ledger.run("install")
    assert ledger.run("errors") == ["E080"]
    execute(cluster, "SELECT citus_schema_distribute('acme')")
    return ledger


def test_keys_of_a_tenant_survive_a_crash_in_commit_and_move_with_it(tenant):
    assert tenant.run("crash_in_commit") == FLAWLESS
    assert tenant.run("move_under_load") == FLAWLESS


def test_checks_leases_waits_and_upkeep_work_in_a_distributed_schema(tenant):
    assert tenant.run("errors") == []
    assert tenant.run("slow_owners") == REFUSED_THEN_ANSWERED
    assert tenant.run("upkeep") == SWEPT_THEN_PRUNED
    assert tenant.run("outbox") == ["mail"]
