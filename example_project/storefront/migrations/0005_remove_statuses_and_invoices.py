import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("storefront", "0004_give_orders_their_payments")]

    operations = [
        migrations.RemoveField("order", "status"),
        migrations.AlterField("payment", "amount", models.PositiveIntegerField(help_text="In euro cents.")),
        migrations.AlterField(
            "payment", "status", models.CharField(default="paying", help_text="paying or paid", max_length=10)
        ),
        migrations.RemoveField("cardtry", "debt"),
        migrations.AlterField(
            "cardtry",
            "order",
            models.ForeignKey(on_delete=django.db.models.deletion.CASCADE, related_name="tries", to="storefront.order"),
        ),
        # The table stays, because it may hold debts. An invoice has no owner, so only its shop can make it an order.
        migrations.SeparateDatabaseAndState(state_operations=[migrations.DeleteModel("Invoice")]),
    ]
