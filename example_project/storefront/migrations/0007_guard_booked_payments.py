"""Gives each paid payment its ``Fulfilment``. Stop all workers first, because the old code books without one."""

from typing import Any

from django.db import migrations


def add_fulfilments(apps: Any, schema_editor: Any) -> None:
    using = schema_editor.connection.alias
    model = apps.get_model("storefront", "Fulfilment")
    paid = apps.get_model("storefront", "Payment").objects.using(using).filter(status="paid", fulfilment=None)
    rows = [model(payment_id=pk) for pk in paid.values_list("pk", flat=True)]
    model.objects.using(using).bulk_create(rows, batch_size=1000)


class Migration(migrations.Migration):
    dependencies = [("storefront", "0006_fulfilment")]

    operations = [migrations.RunPython(add_fulfilments, migrations.RunPython.noop)]
