from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor


def convert(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Format 1 had another migration named 0001, so only the tables tell the two formats apart."""
    connection = schema_editor.connection
    with connection.cursor() as cursor:
        # Not get_table_description(), which raises a TypeError under django-pgschemas 1.3.
        cursor.execute("SELECT * FROM idempotency_outcome_count LIMIT 0")
        columns = [name for name, *_ in cursor.description]
    if "route" in columns:
        from django_idempotency.formats.conversion import convert_format_1

        convert_format_1(apps, connection)


class Migration(migrations.Migration):
    dependencies = [("django_idempotency", "0001_initial")]

    operations = [migrations.RunPython(convert, migrations.RunPython.noop, hints={"model_name": "outcomecount"})]
