from typing import Any

from django.db import migrations


def convert(apps: Any, schema_editor: Any) -> None:
    """Format 1 had another migration named 0001, so only the tables tell the two formats apart."""
    connection = schema_editor.connection
    with connection.cursor() as cursor:
        columns = connection.introspection.get_table_description(cursor, "idempotency_outcome_count")
    if any(column.name == "route" for column in columns):
        from django_idempotency.compat.records.conversion import convert_format_1

        convert_format_1(apps, connection)


class Migration(migrations.Migration):
    dependencies = [("django_idempotency", "0001_initial")]

    operations = [migrations.RunPython(convert, migrations.RunPython.noop, hints={"model_name": "outcomecount"})]
