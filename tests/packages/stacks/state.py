"""Read and restore the rows of the project, past all caches."""

import re

from django.apps import apps
from django.core.cache import cache
from django.core.management.color import no_style
from django.db import connection

TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+[+-][\d:]+")


class State:
    """The rows of all other apps, as they were when this was made."""

    def __init__(self):
        models = [each for each in apps.get_models() if each._meta.app_label != "django_idempotency"]
        self.tables = {model._meta.db_table for model in models}
        self.sequences = connection.ops.sequence_reset_sql(no_style(), models)
        run(f"CREATE TABLE saved_{table} AS TABLE {table}" for table in self.tables)
        self.saved = self.read()

    def read(self):
        query = " UNION ALL ".join(f"SELECT '{table} ' || to_json(r) FROM {table} r" for table in self.tables)
        return {TIME.sub("TIME", row) for (row,) in run([query])}

    def read_changes(self):
        rows = self.read()
        return sorted([f"+ {row}" for row in rows - self.saved] + [f"- {row}" for row in self.saved - rows])

    def restore(self):
        deletions = [f"DELETE FROM {table}" for table in self.tables]
        insertions = [f"INSERT INTO {table} TABLE saved_{table}" for table in self.tables]
        run(deletions + insertions + self.sequences)
        cache.clear()
        if apps.is_installed("cacheops"):
            from cacheops import invalidate_all

            invalidate_all()


def run(statements):
    connection.ensure_connection()
    return connection.connection.execute(";".join(statements), prepare=False)
