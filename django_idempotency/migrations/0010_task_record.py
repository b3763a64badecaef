"""Let a task name the record of its request, and a person decide about it. Formats up to 9 leave the column empty."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("django_idempotency", "0009_deadlines")]

    operations = [
        migrations.AddField("StagedTask", "record_id", models.UUIDField(null=True)),
        migrations.AlterModelOptions(
            "StagedTask",
            {
                "default_permissions": (),
                "permissions": [("resolve_stagedtask", "Can send a given-up task again, or mark it as done")],
            },
        ),
    ]
