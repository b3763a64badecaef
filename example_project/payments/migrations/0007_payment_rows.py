import django.db.models.deletion
import django.utils.timezone
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("payments", "0006_order_attempted_at"),
    ]

    operations = [
        migrations.CreateModel(
            name="Payment",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                ("status", models.CharField(default="paying", help_text="paying or paid", max_length=10)),
                (
                    "attempt",
                    models.CharField(blank=True, help_text="The key that the processor has got.", max_length=36),
                ),
                ("attempted_at", models.DateTimeField(default=django.utils.timezone.now)),
                (
                    "charge",
                    models.CharField(blank=True, help_text="The processor's id of the payment.", max_length=255),
                ),
                ("order", models.OneToOneField(on_delete=django.db.models.deletion.PROTECT, to="payments.order")),
            ],
        ),
        migrations.CreateModel(
            name="OrderRefund",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                (
                    "status",
                    models.CharField(default="refunding", help_text="refunding, refunded or failed", max_length=10),
                ),
                (
                    "attempt",
                    models.CharField(help_text="The key and the reference that the processor has got.", max_length=36),
                ),
                ("attempted_at", models.DateTimeField(default=django.utils.timezone.now)),
                (
                    "payment",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="refunds", to="payments.payment"
                    ),
                ),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(
                        condition=models.Q(("status", "refunding")), fields=("payment",), name="one_unfinished_refund"
                    )
                ],
            },
        ),
    ]
