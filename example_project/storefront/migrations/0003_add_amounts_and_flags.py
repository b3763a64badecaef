"""The first of three steps that move an order's status to its payment. The former code still runs after this one."""

import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("storefront", "0002_invoices_debits_and_tries")]

    operations = [
        migrations.AddField("order", "is_canceled", models.BooleanField(db_default=False, default=False)),
        migrations.AddField("payment", "is_disputed", models.BooleanField(db_default=False, default=False)),
        migrations.AddField("payment", "amount", models.PositiveIntegerField(null=True)),
        migrations.AddField(
            "cardtry",
            "order",
            models.ForeignKey(
                null=True, on_delete=django.db.models.deletion.CASCADE, related_name="tries", to="storefront.order"
            ),
        ),
    ]
