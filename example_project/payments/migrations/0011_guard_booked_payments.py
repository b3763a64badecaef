"""Gives each paid payment its ``Fulfilment``. Stop all workers first, because the old code books without one."""

from typing import Any

from django.db import migrations


def add_fulfilments(apps: Any, schema_editor: Any) -> None:
    using = schema_editor.connection.alias
    model = apps.get_model("payments", "Fulfilment")
    paid = apps.get_model("payments", "Payment").objects.using(using).filter(status="paid", fulfilment=None)
    rows = [model(payment_id=pk) for pk in paid.values_list("pk", flat=True)]
    model.objects.using(using).bulk_create(rows, batch_size=1000)


def add_refund_bookings(apps: Any, schema_editor: Any) -> None:
    """A failed refund was either never booked, or is reversed. Both rows keep it out of the books from now on."""
    using = schema_editor.connection.alias
    model = apps.get_model("payments", "RefundBooking")
    refunds = apps.get_model("payments", "OrderRefund").objects.using(using).filter(bookings=None)
    rows = []
    for pk, status in refunds.filter(status__in=["refunded", "failed"]).values_list("pk", "status"):
        rows.append(model(refund_id=pk, is_reversal=False))
        if status == "failed":
            rows.append(model(refund_id=pk, is_reversal=True))
    model.objects.using(using).bulk_create(rows, batch_size=1000)


class Migration(migrations.Migration):
    dependencies = [("payments", "0010_fulfilment")]

    operations = [
        migrations.RunPython(add_fulfilments, migrations.RunPython.noop),
        migrations.RunPython(add_refund_bookings, migrations.RunPython.noop),
    ]
