from django.apps.registry import Apps
from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor


def mark_begun_orders(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Their sessions can still be paid, so no other attempt may begin."""
    orders = apps.get_model("bookshop", "Order").objects.using(schema_editor.connection.alias)
    orders.filter(status__in=["open", "processing"], session__isnull=False).update(status="paying")


class Migration(migrations.Migration):
    dependencies = [
        ("bookshop", "0002_paid_by_and_paid_until"),
    ]

    operations = [
        migrations.AddField(
            model_name="order",
            name="attempt",
            field=models.CharField(blank=True, default="", help_text="The latest attempt to pay it.", max_length=36),
        ),
        migrations.AlterField(
            model_name="order",
            name="session",
            field=models.CharField(help_text="The session of that attempt.", max_length=255, null=True, unique=True),
        ),
        migrations.AlterField(
            model_name="order",
            name="status",
            field=models.CharField(default="open", help_text="open, paying, failed or paid", max_length=20),
        ),
        migrations.RunPython(mark_begun_orders, migrations.RunPython.noop),
    ]
