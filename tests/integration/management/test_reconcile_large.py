"""``reconcile --field`` with more references than one query takes."""

import json
from contextlib import suppress
from io import StringIO
from unittest.mock import Mock, patch
from uuid import uuid4

import pytest
from django.core.management import CommandError, call_command
from django.db import connection, models

from django_idempotency.monitoring import accounting
from tests.support.databases.rows_read import count_rows_read

pytestmark = pytest.mark.wide


@pytest.fixture
def small_chunks(make_model, monkeypatch):
    """It needs the database, because Django asks SQLite for its limit."""
    monkeypatch.setattr(accounting, "_CHUNK", 10)
    monkeypatch.setattr(accounting, "_MAX_PARAMETERS", 10)
    if connection.features.max_query_params:
        monkeypatch.setattr(type(connection.features), "max_query_params", 10)


def find_unaccounted(model, lines):
    out = StringIO()
    with (
        patch("sys.stdin", StringIO("\n".join(lines))),
        patch("django_idempotency.management.exports.comparing.apps", Mock(get_model=lambda _: model)),
        suppress(CommandError),
    ):
        call_command("idempotency", "reconcile", "--json", "--against=-", "--field=shop.Order.charge", stdout=out)
    return list(json.loads(out.getvalue())["unaccounted"])


@pytest.mark.skipif(connection.vendor != "postgresql", reason="needs the statistics of PostgreSQL")
@pytest.mark.usefixtures("small_chunks")
def test_without_an_index_ten_times_the_lines_and_rows_are_about_ten_times_as_many_rows_read(make_model):
    def count(lines):
        model = make_model(f"Order{lines}", charge=models.CharField(max_length=40))
        charges = [f"ch_{number}" for number in range(lines)]
        model.objects.bulk_create(model(charge=charge) for charge in charges[1:])
        with connection.cursor() as cursor:
            cursor.execute(f"ANALYZE {model._meta.db_table}")
        rows_read = count_rows_read(model, lambda: findings.append(find_unaccounted(model, charges)))
        assert findings.pop() == charges[:1]
        return rows_read

    findings = []
    assert 0 < count(2000) <= 12 * count(200)


@pytest.mark.skipif(connection.vendor != "postgresql", reason="needs the statistics of PostgreSQL")
@pytest.mark.parametrize(
    ("has_index", "lines", "most_rows"), [(True, 30_000, 90_000), (False, 30_000, 90_000), (True, 20, 100)]
)
def test_the_table_is_read_at_most_three_times_and_a_short_list_uses_the_index(make_model, has_index, lines, most_rows):
    model = make_model(charge=models.CharField(max_length=40, db_index=has_index))
    model.objects.bulk_create(model(charge=f"ch_{number}") for number in range(1, 30_001))
    with connection.cursor() as cursor:
        cursor.execute(f"ANALYZE {model._meta.db_table}")
    charges, findings = [f"ch_{number}" for number in range(lines)], []
    assert 0 < count_rows_read(model, lambda: findings.extend(find_unaccounted(model, charges))) <= most_rows
    assert findings == ["ch_0"]


@pytest.mark.usefixtures("small_chunks")
def test_a_view_whose_ids_repeat_loses_no_row(make_model):
    model = make_model(charge=models.CharField(max_length=40))
    charges = [f"ch_{number}" for number in range(30)]
    model.objects.bulk_create(model(charge=charge) for charge in charges)
    with connection.cursor() as cursor:
        cursor.execute(f"CREATE VIEW charges AS SELECT 1 AS id, charge FROM {model._meta.db_table}")
        try:
            meta = type("Meta", (), {"app_label": "versioned", "db_table": "charges", "managed": False})
            attributes = {"__module__": __name__, "Meta": meta, "charge": models.CharField(max_length=40)}
            assert find_unaccounted(type("Charge", (models.Model,), attributes), charges) == []
        finally:
            cursor.execute("DROP VIEW charges")


ID = uuid4()


@pytest.mark.parametrize("others", [0, 30], ids=["one query", "one pass"])
@pytest.mark.parametrize(
    ("field", "stored", "booked", "lost"),
    [
        (models.CharField(max_length=40, null=True), ["ch_a", str(ID), None], ["ch_a", str(ID).upper()], ["ch_A"]),
        (models.UUIDField(), [ID, uuid4()], [str(ID).upper()], [str(uuid4()), "no id"]),
        (models.IntegerField(), [7, 8], ["7", "007"], ["9", "9" * 30]),
        (models.JSONField(), [["ch_a"], {"id": "ch_a"}], [], ["ch_a"]),
    ],
    ids=["text", "uuid", "integer", "json"],
)
@pytest.mark.usefixtures("small_chunks")
def test_a_long_list_has_the_same_findings_as_a_short_one(make_model, field, stored, booked, lost, others):
    model = make_model(charge=field.clone())
    model.objects.bulk_create(model(charge=value) for value in stored)
    listed = [*booked, *lost, *(f"other {number}" for number in range(others))]
    assert accounting.find_references("default", listed, model._meta.get_field("charge")) == set(booked)
