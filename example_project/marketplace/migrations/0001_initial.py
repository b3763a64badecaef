import django.db.models.deletion
from django.conf import settings
from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = [
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.CreateModel(
            name="Payment",
            fields=[
                ("id", models.CharField(max_length=36, primary_key=True, serialize=False)),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                ("status", models.CharField(default="reserved", max_length=20)),
                ("intent", models.CharField(max_length=255, null=True, unique=True)),
                ("transfer", models.CharField(blank=True, max_length=255)),
                (
                    "owner",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="+", to=settings.AUTH_USER_MODEL
                    ),
                ),
            ],
        ),
        migrations.CreateModel(
            name="Refund",
            fields=[
                (
                    "id",
                    models.CharField(help_text="The id at Stripe.", max_length=255, primary_key=True, serialize=False),
                ),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                ("status", models.CharField(default="pending", max_length=20)),
                (
                    "payment",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="refunds", to="marketplace.payment"
                    ),
                ),
            ],
        ),
    ]
