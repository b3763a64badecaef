from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor


def bill_begun_months(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """A credit does not name its month. Unless a membership has one for each month, a person must look at Stripe."""
    alias = schema_editor.connection.alias
    orders = apps.get_model("bookshop", "Order").objects.using(alias)
    for renewal in apps.get_model("bookshop", "Renewal").objects.using(alias).filter(bill=None):
        membership = renewal.order
        # Earlier versions credited invoices too.
        charges = membership.credits.exclude(paid_by__startswith="in_")
        status = "paid" if charges.count() >= membership.renewals.count() else "paying"
        renewal.bill = orders.create(owner_id=membership.owner_id, product="month", status=status)
        renewal.save()


class Migration(migrations.Migration):
    dependencies = [
        ("bookshop", "0004_bills_and_open_payments"),
    ]

    operations = [
        migrations.RunPython(bill_begun_months, migrations.RunPython.noop, hints={"model_name": "renewal"}),
    ]
