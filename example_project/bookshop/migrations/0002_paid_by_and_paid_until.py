from typing import Any

from django.db import migrations, models


def fill_paid_by(apps: Any, schema_editor: Any) -> None:
    orders = apps.get_model("bookshop", "Order").objects.using(schema_editor.connection.alias)
    orders.filter(status="paid", session__isnull=False).update(paid_by=models.F("session"))


class Migration(migrations.Migration):
    dependencies = [
        ("bookshop", "0001_initial"),
    ]

    operations = [
        migrations.AddField(
            model_name="order",
            name="paid_by",
            field=models.CharField(blank=True, default="", help_text="The id of its first payment.", max_length=255),
        ),
        migrations.AddField(
            model_name="order",
            name="paid_until",
            field=models.DateTimeField(help_text="The end of the last paid period of its subscription.", null=True),
        ),
        migrations.AlterField(
            model_name="order",
            name="session",
            field=models.CharField(help_text="The id of its latest session.", max_length=255, null=True, unique=True),
        ),
        migrations.RunPython(fill_paid_by, migrations.RunPython.noop, hints={"model_name": "order"}),
    ]
