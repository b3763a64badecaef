import django.db.models.deletion
import django.utils.timezone
from django.conf import settings
from django.db import migrations, models

from ..models import make_order_id


class Migration(migrations.Migration):
    replaces = [
        ("bookshop", "0001_initial"),
        ("bookshop", "0002_paid_by_and_paid_until"),
        ("bookshop", "0003_attempt"),
        ("bookshop", "0004_bills_and_open_payments"),
        ("bookshop", "0005_bill_begun_months"),
        ("bookshop", "0006_card_attempts_and_defaults"),
        ("bookshop", "0007_payment"),
        ("bookshop", "0008_give_orders_their_payments"),
        ("bookshop", "0009_drop_status_and_renewals"),
        ("bookshop", "0010_fulfilment"),
        ("bookshop", "0011_guard_booked_payments"),
        ("bookshop", "0012_name_payments"),
    ]

    initial = True

    dependencies = [
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.CreateModel(
            name="Payment",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("product", models.CharField(choices=[("book", "One book"), ("club", "The book club")], max_length=20)),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                (
                    "status",
                    models.CharField(choices=[("paying", "Paying"), ("paid", "Paid")], default="paying", max_length=10),
                ),
                (
                    "attempt",
                    models.CharField(
                        blank=True, help_text="The derived key that has asked for its session.", max_length=36
                    ),
                ),
                ("begun_at", models.DateTimeField(default=django.utils.timezone.now)),
                ("session", models.CharField(blank=True, max_length=255, null=True, unique=True)),
                (
                    "paid_by",
                    models.CharField(
                        blank=True, help_text="The paid session, or a transfer's reference.", max_length=255
                    ),
                ),
                (
                    "paid_until",
                    models.DateTimeField(
                        blank=True, help_text="For the club, the end of the last paid period.", null=True
                    ),
                ),
            ],
            options={
                "verbose_name_plural": "bookshop payments",
            },
        ),
        migrations.CreateModel(
            name="Order",
            fields=[
                (
                    "id",
                    models.CharField(
                        default=make_order_id,
                        max_length=32,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("product", models.CharField(choices=[("book", "One book"), ("club", "The book club")], max_length=20)),
                ("created_at", models.DateTimeField(auto_now_add=True)),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                ("note", models.TextField(blank=True, help_text="For staff.")),
                (
                    "owner",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="+", to=settings.AUTH_USER_MODEL
                    ),
                ),
            ],
        ),
        migrations.CreateModel(
            name="Fulfilment",
            fields=[
                (
                    "payment",
                    models.OneToOneField(
                        on_delete=django.db.models.deletion.PROTECT,
                        primary_key=True,
                        serialize=False,
                        to="bookshop.payment",
                    ),
                ),
            ],
        ),
        migrations.AddField(
            model_name="payment",
            name="order",
            field=models.OneToOneField(on_delete=django.db.models.deletion.PROTECT, to="bookshop.order"),
        ),
        migrations.CreateModel(
            name="Shipment",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                (
                    "order",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="shipments", to="bookshop.order"
                    ),
                ),
            ],
        ),
    ]
