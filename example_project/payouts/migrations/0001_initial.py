import uuid

import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = []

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
                (
                    "status",
                    models.CharField(default="waiting", help_text="waiting, sending, paid or failed", max_length=10),
                ),
                ("attempt", models.PositiveIntegerField(default=1)),
                (
                    "reference",
                    models.CharField(blank=True, help_text="Of the latest attempt at the bank.", max_length=36),
                ),
                (
                    "queued_at",
                    models.DateTimeField(auto_now_add=True, help_text="When the latest attempt was asked for."),
                ),
                ("payee", models.ForeignKey(on_delete=django.db.models.deletion.PROTECT, to="payouts.payee")),
                (
                    "run",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="payouts", to="payouts.run"
                    ),
                ),
            ],
            options={
                "constraints": [models.UniqueConstraint(fields=("run", "payee"), name="one_payout_for_each_payee")],
            },
        ),
    ]
