"""The schema as lines of text, which are equal for equal schemas."""

import re

from django.contrib.auth.models import Permission
from django.db import connection

POSTGRESQL = """
WITH tables AS (
    SELECT * FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind NOT IN ('i', 'I')
)
SELECT concat_ws(' ', 'table', relname, relkind, relpersistence, relacl, pg_get_partkeydef(oid),
                 ARRAY(SELECT unnest(reloptions) ORDER BY 1))
FROM tables
UNION ALL
SELECT concat_ws(' ', 'column', relname, attname, format_type(atttypid, atttypmod), attnotnull, attstorage,
                 attcollation::regcollation, pg_get_expr(adbin, adrelid))
FROM tables JOIN pg_attribute ON attrelid = tables.oid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE attnum > 0 AND NOT attisdropped
UNION ALL
-- PostgreSQL 18 lists NOT NULL here too, under the name that the column had first.
SELECT concat_ws(' ', 'constraint', relname, conname, pg_get_constraintdef(pg_constraint.oid))
FROM tables JOIN pg_constraint ON conrelid = tables.oid WHERE contype <> 'n'
    AND conname <> 'idempotency_key_bounds'  -- It differs by day, and the partitions of 0.5.0 lack it.
UNION ALL
SELECT concat_ws(' ', pg_get_indexdef(indexrelid), indisvalid) FROM tables JOIN pg_index ON indrelid = tables.oid
UNION ALL
SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal
"""


def describe():
    permissions = Permission.objects.values_list("content_type__model", "codename", "name")
    with connection.cursor() as cursor:
        tables = _from_catalog(cursor) if connection.vendor == "postgresql" else _from_django(cursor)
        return {
            "tables": sorted(set(tables)),
            "functions": _functions(cursor) if connection.vendor == "postgresql" else {},
            "permissions": sorted(" ".join(each) for each in permissions),
        }


def _from_catalog(cursor):
    cursor.execute(POSTGRESQL)
    # Which days have partitions depends on when they were made. They must all look alike.
    return [re.sub(r"\d{8}", "DAY", line) for (line,) in cursor.fetchall()]


def _functions(cursor):
    cursor.execute(
        "SELECT oid::regprocedure::text, concat(pg_get_functiondef(oid), proacl) FROM pg_proc"
        " WHERE pronamespace = 'public'::regnamespace"
    )
    return dict(cursor.fetchall())


def _from_django(cursor):
    for table in connection.introspection.table_names(cursor, include_views=True):
        for column in connection.introspection.get_table_description(cursor, table):
            # On MariaDB the display size is that of the values in the first row.
            yield f"column {table} {column._replace(display_size=None)}"
        for name, constraint in connection.introspection.get_constraints(cursor, table).items():
            yield f"constraint {table} {name} {sorted(constraint.items())}"
    # Django reports neither the condition of an index nor that of a check.
    if connection.vendor == "sqlite":
        cursor.execute("SELECT sql FROM sqlite_master WHERE type <> 'table' AND sql IS NOT NULL")
    else:
        # MySQL names no table here. Its constraints have names that are unique in the database.
        name = "table_name" if connection.mysql_is_mariadb else "constraint_name"
        cursor.execute(
            f"SELECT concat_ws(' ', {name}, check_clause) FROM information_schema.check_constraints"
            " WHERE constraint_schema = database()"
        )
    yield from (line for (line,) in cursor.fetchall())
