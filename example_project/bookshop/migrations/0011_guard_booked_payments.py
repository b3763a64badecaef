"""Gives each paid payment its ``Fulfilment``. Stop all workers first, because the old code books without one."""

from typing import Any

from django.db import migrations
from django.db.models import Q


def add_fulfilments(apps: Any, schema_editor: Any) -> None:
    using = schema_editor.connection.alias
    model = apps.get_model("bookshop", "Fulfilment")
    is_booked = Q(status="paid") | Q(order__shipments__isnull=False)  # An old copy may have made it "paying" again.
    paid = apps.get_model("bookshop", "Payment").objects.using(using).filter(is_booked, fulfilment=None).distinct()
    rows = [model(payment_id=pk) for pk in paid.values_list("pk", flat=True)]
    model.objects.using(using).bulk_create(rows, batch_size=1000)


class Migration(migrations.Migration):
    dependencies = [("bookshop", "0010_fulfilment")]

    operations = [migrations.RunPython(add_fulfilments, migrations.RunPython.noop)]
