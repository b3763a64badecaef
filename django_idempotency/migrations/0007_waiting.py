"""Record how many keys wait. Unlike a new table, a column needs no new rights. Formats up to 4 leave it empty."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("django_idempotency", "0006_backlog")]

    operations = [migrations.AddField("OldestInFlight", "waiting", models.BigIntegerField(null=True))]
