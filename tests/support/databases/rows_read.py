"""How many rows of a table PostgreSQL reads, by its own statistics."""

from django.db import connection, transaction


def count_rows_read(model, work):
    """The counts are exact only within one transaction, so ``work`` runs in one."""
    with transaction.atomic():
        before = _count(model)
        work()
        return _count(model) - before


def _count(model):
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT seq_tup_read + coalesce(idx_tup_fetch, 0) FROM pg_stat_xact_user_tables WHERE relid = %s::regclass",
            [model._meta.db_table],
        )
        return cursor.fetchone()[0]
