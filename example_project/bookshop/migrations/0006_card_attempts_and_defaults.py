import django.db.models.deletion
import django.db.models.functions.datetime
import django.utils.timezone
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("bookshop", "0005_bill_begun_months"),
    ]

    operations = [
        migrations.AlterField(
            model_name="order",
            name="attempt",
            field=models.CharField(
                blank=True,
                db_default="",
                db_index=True,
                default="",
                help_text="The latest attempt to pay it.",
                max_length=36,
            ),
        ),
        migrations.AlterField(
            model_name="order",
            name="begun_at",
            field=models.DateTimeField(
                db_default=django.db.models.functions.datetime.Now(),
                default=django.utils.timezone.now,
                help_text="When that attempt began.",
            ),
        ),
        migrations.AlterField(
            model_name="order",
            name="failures",
            field=models.PositiveIntegerField(
                db_default=0, default=0, help_text="How many attempts have ended without a payment."
            ),
        ),
        migrations.AlterField(
            model_name="order",
            name="intent",
            field=models.CharField(
                blank=True, db_default="", default="", help_text="Its intent, if it has no session.", max_length=255
            ),
        ),
        migrations.AlterField(
            model_name="order",
            name="paid_by",
            field=models.CharField(
                blank=True, db_default="", default="", help_text="The id of its first payment.", max_length=255
            ),
        ),
        migrations.CreateModel(
            name="CardAttempt",
            fields=[
                (
                    "id",
                    models.CharField(
                        help_text="The same as the bill's attempt.", max_length=36, primary_key=True, serialize=False
                    ),
                ),
                ("card", models.CharField(help_text="The id of the saved card at Stripe.", max_length=255)),
                (
                    "is_declined",
                    models.BooleanField(default=False, help_text="The bank has refused it. An outage does not count."),
                ),
                (
                    "bill",
                    models.ForeignKey(
                        on_delete=django.db.models.deletion.CASCADE, related_name="+", to="bookshop.order"
                    ),
                ),
            ],
        ),
    ]
