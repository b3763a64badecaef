import django.db.models.deletion
import django.utils.timezone
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("payouts", "0001_initial"),
    ]

    operations = [
        migrations.CreateModel(
            name="Payment",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                ("status", models.CharField(default="paying", help_text="paying or paid", max_length=10)),
                (
                    "reference",
                    models.CharField(blank=True, help_text="Of the transfer. Empty if staff have paid.", max_length=36),
                ),
                ("payout", models.OneToOneField(on_delete=django.db.models.deletion.PROTECT, to="payouts.payout")),
            ],
        ),
        migrations.CreateModel(
            name="Attempt",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("number", models.PositiveIntegerField(default=1)),
                ("queued_at", models.DateTimeField(default=django.utils.timezone.now)),
                (
                    "reference",
                    models.CharField(blank=True, help_text="Of the transfer. Empty until it begins.", max_length=36),
                ),
                (
                    "payout",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="attempts", to="payouts.payout"
                    ),
                ),
            ],
            options={
                "constraints": [
                    models.UniqueConstraint(fields=("payout", "number"), name="one_attempt_for_each_number")
                ],
            },
        ),
    ]
