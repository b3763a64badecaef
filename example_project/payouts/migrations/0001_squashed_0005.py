import uuid

import django.db.models.deletion
import django.utils.timezone
from django.db import migrations, models


class Migration(migrations.Migration):
    replaces = [
        ("payouts", "0001_initial"),
        ("payouts", "0002_payment_rows"),
        ("payouts", "0003_fill_payment_rows"),
        ("payouts", "0004_remove_payout_status"),
        ("payouts", "0005_name_payments"),
    ]

    initial = True

    operations = [
        migrations.CreateModel(
            name="Payee",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("account", models.CharField(help_text="The bank's token for the account.", max_length=255)),
            ],
        ),
        migrations.CreateModel(
            name="Run",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("name", models.SlugField(help_text="What the run pays for, such as royalties-2027-01.", unique=True)),
            ],
        ),
        migrations.CreateModel(
            name="Payout",
            fields=[
                ("id", models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                ("payee", models.ForeignKey(on_delete=django.db.models.deletion.PROTECT, to="payouts.payee")),
                (
                    "run",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="payouts", to="payouts.run"
                    ),
                ),
            ],
        ),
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
            options={
                "verbose_name_plural": "payout payments",
            },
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
        migrations.AddConstraint(
            model_name="payout",
            constraint=models.UniqueConstraint(fields=("run", "payee"), name="one_payout_for_each_payee"),
        ),
    ]
