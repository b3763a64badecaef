"""Gives the kind "bank" to the bank transfers that the ledger has as "card". No amount changes."""

from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor


def name_bank_transfers(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    using = schema_editor.connection.alias
    transfers = apps.get_model("payments", "Transfer").objects.using(using)
    payments = apps.get_model("payments", "Payment").objects.using(using)
    for payment in payments.filter(status="paid", attempt="", charge=""):
        # A late charge of a card can be booked for the same order, so only the first booking is the bank transfer.
        of_order = transfers.filter(kind="card", memo=f"Order {payment.order_id}", created_at__gte=payment.attempted_at)
        if first := of_order.order_by("created_at").first():
            transfers.filter(pk=first.pk).update(kind="bank")


def name_them_card(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    transfers = apps.get_model("payments", "Transfer").objects.using(schema_editor.connection.alias)
    transfers.filter(kind="bank").update(kind="card")


class Migration(migrations.Migration):
    dependencies = [("payments", "0013_refunder_and_bank_transfers")]

    operations = [migrations.RunPython(name_bank_transfers, name_them_card)]
