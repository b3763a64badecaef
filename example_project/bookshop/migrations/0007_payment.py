import django.utils.timezone
from django.db import migrations, models

PRICE = 2000
"""What each existing order costs, in euro cents."""

PRODUCTS = [("book", "One book"), ("club", "The book club")]


class Migration(migrations.Migration):
    dependencies = [
        ("bookshop", "0006_card_attempts_and_defaults"),
    ]

    operations = [
        migrations.AddField(
            model_name="order",
            name="amount",
            field=models.PositiveIntegerField(default=PRICE, help_text="In euro cents."),
            preserve_default=False,
        ),
        migrations.AddField(
            model_name="order",
            name="note",
            field=models.TextField(blank=True, help_text="For staff."),
        ),
        migrations.AlterField(
            model_name="order",
            name="product",
            field=models.CharField(choices=PRODUCTS, max_length=20),
        ),
        migrations.CreateModel(
            name="Payment",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("order", models.OneToOneField(on_delete=models.PROTECT, to="bookshop.order")),
                ("product", models.CharField(choices=PRODUCTS, max_length=20)),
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
        ),
    ]
