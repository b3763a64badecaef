"""Large backlogs, made by copying one claim in the database."""

from django.db import connections

from django_idempotency.models import IdempotencyKey

_DIGITS = " UNION ALL ".join(f"SELECT {digit} AS digit" for digit in range(10))


def copy_claim(alias, record_id, derived_key, number):
    """Add copies of a claim. Each has its own id, derived key and end of the lease."""
    connection = connections[alias]
    columns = [connection.ops.quote_name(field.column) for field in IdempotencyKey._meta.concrete_fields]
    # As in the id of a record, the version is 8 and byte 8 is odd.
    digest = "md5(concat(id, n))"
    parts = f"substr({digest}, 1, 8), '-0000-8000-8100-', substr({digest}, 9, 12)"
    if connection.vendor == "postgresql":
        numbers = f"(SELECT generate_series(0, {number}) AS n)"
        changed = {
            '"id"': f"concat({parts})::uuid",
            '"steps"': f"replace(steps::text, %s, concat({parts}))::jsonb",
            '"lease_expires_at"': "lease_expires_at - n * interval '1 microsecond'",
        }
    else:
        places = range(len(str(number)))
        total = " + ".join(f"d{place}.digit * {10**place}" for place in places)
        tables = ", ".join(f"({_DIGITS}) AS d{place}" for place in places)
        numbers = f"(SELECT {total} AS n FROM {tables})"
        changed = {
            "`id`": f"replace(concat({parts}), '-', '')",
            "`steps`": f"replace(steps, %s, concat({parts}))",
            "`lease_expires_at`": "lease_expires_at - INTERVAL n MICROSECOND",
        }
    values = ", ".join(changed.get(column, column) for column in columns)
    with connection.cursor() as cursor:
        cursor.execute(
            f"INSERT INTO idempotency_key ({', '.join(columns)}) "
            f"SELECT {values} FROM idempotency_key, {numbers} AS numbers WHERE id = %s AND n < %s",
            [str(derived_key), record_id.hex, number],
        )
