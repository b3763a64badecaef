"""Add the table of staged tasks."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("django_idempotency", "0003_claim_v2"),
    ]

    operations = [
        migrations.CreateModel(
            name="StagedTask",
            fields=[
                ("id", models.UUIDField(editable=False, primary_key=True, serialize=False)),
                ("kind", models.CharField(max_length=16)),
                ("name", models.TextField()),
                ("message", models.BinaryField()),
                ("staged_at", models.DateTimeField()),
                ("due_at", models.DateTimeField()),
                ("failures", models.IntegerField(default=0)),
                ("last_error", models.TextField(default="")),
            ],
            options={
                "db_table": "idempotency_staged_task",
                "default_permissions": (),
                "indexes": [models.Index(fields=["due_at"], name="idempotency_staged_task_due")],
            },
        ),
    ]
