"""Let a staged task stay until it has run. Formats up to 5 leave the new columns empty."""

from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models import F


def mark_as_unsent(apps: Apps, editor: BaseDatabaseSchemaEditor) -> None:
    """A worker of format 5 would never send these rows again."""
    rows = apps.get_model("django_idempotency", "StagedTask").objects.using(editor.connection.alias)
    rows.filter(resend_at__isnull=False).update(due_at=F("resend_at"))


class Migration(migrations.Migration):
    dependencies = [("django_idempotency", "0007_waiting")]

    operations = [
        migrations.AddField("StagedTask", "expected_at", models.DateTimeField(null=True)),
        migrations.AddField("StagedTask", "resend_at", models.DateTimeField(null=True)),
        migrations.RunPython(migrations.RunPython.noop, mark_as_unsent, hints={"model_name": "stagedtask"}),
    ]
