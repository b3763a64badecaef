"""The latest records are found wherever PostgreSQL has stored them."""

import pytest
from django.db import connection

from django_idempotency.models import IdempotencyKey
from django_idempotency.storage import store_for
from django_idempotency.storage.retention import chunks
from tests.support.databases.records import seal_many

pytestmark = [pytest.mark.wide, pytest.mark.django_db]

NEW = "shop.new:POST"
OLD = "shop.old:POST"


@pytest.fixture(autouse=True)
def new_records_before_old_ones(db, monkeypatch):
    if not store_for("default").partitioned:
        pytest.skip("needs partitions")
    monkeypatch.setattr(chunks, "_LATEST_BLOCKS", 2)
    monkeypatch.setattr(chunks, "_LATEST_ROWS", 50)
    with connection.cursor() as cursor:
        cursor.execute("TRUNCATE idempotency_key")  # This test chooses where the rows are.
        seal_many(70, endpoints=(NEW,))
        seal_many(2000, first=71, endpoints=(OLD,))
        cursor.execute(
            "UPDATE idempotency_key SET sealed_at = sealed_at - interval '1 hour' WHERE scope LIKE %s", [f"%{OLD}"]
        )


def count_latest(endpoint):
    return sum(chunk.filter(scope__endswith=endpoint).count() for chunk in chunks.latest(connection))


def test_new_records_are_found_at_the_beginning_of_a_full_partition():
    assert count_latest(NEW) == 70
    assert count_latest(OLD) < 1000


def test_all_records_of_a_nearly_empty_partition_are_found():
    IdempotencyKey.objects.filter(scope__endswith=OLD).exclude(key="key-2000").delete()
    assert (count_latest(NEW), count_latest(OLD)) == (70, 1)
