"""Gives each order that is not open its ``Payment``. Stop all workers first, because they write the old columns."""

from typing import Any

from django.db import migrations
from django.utils import timezone

KNOWN_STATUSES = ("open", "paying", "paid", "refunding", "refunded")


def add_payments(apps: Any, schema_editor: Any) -> None:
    using = schema_editor.connection.alias
    orders = apps.get_model("payments", "Order").objects.using(using)
    payments = apps.get_model("payments", "Payment").objects.using(using)
    if unknown := set(orders.exclude(status__in=KNOWN_STATUSES).values_list("status", flat=True)):
        raise ValueError(f"Orders that are {sorted(unknown)} would become open. Handle them in this migration.")

    for order in orders.exclude(status="open").iterator():
        began = {"amount": order.amount, "attempted_at": order.attempted_at or timezone.now()}
        if order.status in ("paying", "paid"):
            payments.create(order=order, status=order.status, attempt=order.attempt, charge=order.charge, **began)
        else:  # The order's attempt is that of its refund.
            payment = payments.create(order=order, status="paid", charge=order.charge, **began)
            payment.refunds.create(status=order.status, attempt=order.attempt, **began)


def restore_statuses(apps: Any, schema_editor: Any) -> None:
    using = schema_editor.connection.alias
    orders = apps.get_model("payments", "Order").objects.using(using)
    payments = apps.get_model("payments", "Payment").objects.using(using)
    for payment in payments.all():
        latest = payment.refunds.exclude(status="failed").order_by("pk").last() or payment
        orders.filter(pk=payment.order_id).update(
            status=latest.status, attempt=latest.attempt, attempted_at=latest.attempted_at, charge=payment.charge
        )
    apps.get_model("payments", "OrderRefund").objects.using(using).all().delete()
    payments.all().delete()


class Migration(migrations.Migration):
    dependencies = [("payments", "0007_payment_rows")]

    operations = [migrations.RunPython(add_payments, restore_statuses)]
