from django.db import migrations, models
from django.utils import timezone


class Migration(migrations.Migration):
    dependencies = [
        ("bookshop", "0003_attempt"),
    ]

    operations = [
        migrations.AddField(
            model_name="order",
            name="begun_at",
            field=models.DateTimeField(default=timezone.now, help_text="When that attempt began."),
        ),
        migrations.AddField(
            model_name="order",
            name="failures",
            field=models.PositiveIntegerField(default=0, help_text="How many attempts have ended without a payment."),
        ),
        migrations.AddField(
            model_name="order",
            name="intent",
            field=models.CharField(
                blank=True, default="", help_text="Its intent, if it has no session.", max_length=255
            ),
        ),
        migrations.AddField(
            model_name="renewal",
            name="bill",
            field=models.OneToOneField(
                help_text="The order that pays the month.",
                null=True,
                on_delete=models.PROTECT,
                related_name="renewal",
                to="bookshop.order",
            ),
        ),
        migrations.AlterField(
            model_name="order",
            name="attempt",
            field=models.CharField(
                blank=True, db_index=True, default="", help_text="The latest attempt to pay it.", max_length=36
            ),
        ),
        migrations.AlterField(
            model_name="order",
            name="product",
            field=models.CharField(
                choices=[("book", "One book"), ("club", "The book club"), ("month", "One month of the book club")],
                max_length=20,
            ),
        ),
    ]
