from django.db import migrations, models
from django.db.models.functions import Now


class Migration(migrations.Migration):
    dependencies = [
        ("marketplace", "0002_orders"),
    ]

    operations = [
        migrations.AddField(
            model_name="payment",
            name="created_at",
            field=models.DateTimeField(db_default=Now()),
        ),
        migrations.AddField(
            model_name="payment",
            name="refunding_since",
            field=models.DateTimeField(blank=True, help_text="Set while a refund is being sent.", null=True),
        ),
        migrations.AddField(
            model_name="refund",
            name="created_at",
            field=models.DateTimeField(db_default=Now()),
        ),
    ]
