"""Gives each paid or paying order its payment. What the next migration drops of renewals goes into the order's note."""

from typing import Any

from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

MOVED = ("attempt", "begun_at", "session", "paid_by", "paid_until")


def find_status(order: Any) -> str:
    # A save() of an old copy may have written another status over "paid", but it has left the shipment.
    if order.status == "paid" or order.paid_by or order.shipments.exists():
        return "paid"
    if order.status in ("open", "failed"):
        return "paid" if order.paid_until else "open"
    return "paying"


def write_note(order: Any) -> str:
    lines = [f"Month {each.month} was billed as order {each.bill_id}." for each in order.renewals.order_by("month")]
    lines += [f"A month was paid by {each.paid_by}." for each in order.credits.order_by("pk")]
    if order.intent:
        lines.append(f"Its saved card was last charged with {order.intent}.")
    if order.status not in ("open", "paying", "failed", "paid"):
        lines.append(f"Its status was {order.status}.")
    return "\n".join(lines)


def add_payments(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    alias = schema_editor.connection.alias
    payments = apps.get_model("bookshop", "Payment").objects.using(alias)
    for order in apps.get_model("bookshop", "Order").objects.using(alias).iterator():
        if note := write_note(order):
            order.note = note
            order.save(update_fields=["note"])
        status = find_status(order)
        if status == "open":
            continue
        fields = {name: getattr(order, name) for name in MOVED}
        if status == "paying" and order.status != "paying":
            # A status such as "canceled" has kept it from being paid. No expired session may reopen it.
            fields.update(attempt="", session=None)
        payments.create(order=order, product=order.product, amount=order.amount, status=status, **fields)


def remove_payments(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    alias = schema_editor.connection.alias
    orders = apps.get_model("bookshop", "Order").objects.using(alias)
    payments = apps.get_model("bookshop", "Payment").objects.using(alias)
    for fields in payments.values("order", "status", *MOVED):
        orders.filter(pk=fields.pop("order")).update(**fields)
    payments.delete()


class Migration(migrations.Migration):
    dependencies = [
        ("bookshop", "0007_payment"),
    ]

    operations = [
        migrations.RunPython(add_payments, remove_payments, hints={"model_name": "payment"}),
    ]
