import uuid

import django.db.models.deletion
from django.conf import settings
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("payments", "0004_use_the_outbox"),
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.UUIDField(default=uuid.uuid4, editable=False, primary_key=True, serialize=False)),
                ("amount", models.PositiveIntegerField(help_text="In euro cents.")),
                (
                    "status",
                    models.CharField(
                        choices=[("open", "Open"), ("paying", "Paying"), ("paid", "Paid")],
                        default="open",
                        max_length=10,
                    ),
                ),
                ("attempt", models.CharField(blank=True, help_text="The latest attempt to pay it.", max_length=36)),
                (
                    "charge",
                    models.CharField(blank=True, help_text="The processor's id of its payment.", max_length=255),
                ),
                (
                    "owner",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.PROTECT, related_name="+", to=settings.AUTH_USER_MODEL
                    ),
                ),
            ],
        ),
    ]
