from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("payments", "0002_card_payments"),
    ]

    operations = [
        migrations.AddField(
            model_name="account",
            name="version",
            field=models.PositiveIntegerField(default=1, editable=False),
        ),
    ]
