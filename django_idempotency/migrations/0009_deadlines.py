"""Add the table of deadlines. Formats up to 6 do not use it."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("django_idempotency", "0008_resend")]

    operations = [
        migrations.CreateModel(
            name="Deadline",
            fields=[
                ("id", models.UUIDField(editable=False, primary_key=True, serialize=False)),
                ("system", models.CharField(max_length=190)),
                ("due_at", models.FloatField()),
                ("give_up_at", models.FloatField()),
            ],
            options={
                "db_table": "idempotency_deadline",
                "default_permissions": (),
                "indexes": [models.Index(fields=["system", "give_up_at", "due_at"], name="idempotency_deadline_order")],
            },
        ),
    ]
