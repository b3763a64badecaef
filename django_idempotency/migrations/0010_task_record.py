"""Let a task name the record of its request. Formats up to 9 leave the column empty."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("django_idempotency", "0009_deadlines")]

    operations = [migrations.AddField("StagedTask", "record_id", models.UUIDField(null=True))]
