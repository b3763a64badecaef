import django.db.models.deletion
import django.utils.timezone
from django.conf import settings
from django.db import migrations, models


class Migration(migrations.Migration):
    replaces = [
        ("storefront", "0001_initial"),
        ("storefront", "0002_invoices_debits_and_tries"),
        ("storefront", "0003_add_amounts_and_flags"),
        ("storefront", "0004_give_orders_their_payments"),
        ("storefront", "0005_remove_statuses_and_invoices"),
        ("storefront", "0006_fulfilment"),
        ("storefront", "0007_guard_booked_payments"),
        ("storefront", "0008_name_payments"),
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
                ("intent", models.CharField(blank=True, db_index=True, help_text="The id at Stripe.", max_length=255)),
                ("status", models.CharField(default="paying", help_text="paying or paid", max_length=10)),
                (
                    "tried_at",
                    models.DateTimeField(default=django.utils.timezone.now, help_text="When its latest attempt began."),
                ),
                (
                    "is_processing",
                    models.BooleanField(db_default=False, default=False, help_text="As Stripe last said."),
                ),
                ("is_disputed", models.BooleanField(db_default=False, default=False)),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
            ],
            options={
                "verbose_name_plural": "storefront payments",
            },
        ),
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("items", models.JSONField()),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                (
                    "is_invoice",
                    models.BooleanField(
                        db_default=False, default=False, help_text="Its owner cannot change or cancel it."
                    ),
                ),
                ("is_canceled", models.BooleanField(db_default=False, default=False)),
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
                        to="storefront.payment",
                    ),
                ),
            ],
        ),
        migrations.AddField(
            model_name="payment",
            name="order",
            field=models.OneToOneField(on_delete=django.db.models.deletion.PROTECT, to="storefront.order"),
        ),
        migrations.CreateModel(
            name="CardTry",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("card", models.CharField(help_text="The id of the saved card at Stripe.", max_length=255)),
                (
                    "order",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE, related_name="tries", to="storefront.order"
                    ),
                ),
            ],
        ),
        migrations.CreateModel(
            name="Refund",
            fields=[
                ("id", models.CharField(max_length=255, primary_key=True, serialize=False)),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                (
                    "status",
                    models.CharField(default="sending", help_text="sending, or the status at Stripe", max_length=20),
                ),
                ("created_at", models.DateTimeField(auto_now_add=True)),
                (
                    "order",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="refunds", to="storefront.order"
                    ),
                ),
            ],
        ),
    ]
