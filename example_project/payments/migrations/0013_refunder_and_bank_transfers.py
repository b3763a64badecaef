from django.db import migrations, models

KINDS = [
    ("deposit", "Deposit"),
    ("charge", "Charge"),
    ("capture", "Capture"),
    ("refund", "Refund"),
    ("move", "Move"),
    ("reserve", "Reserve"),
    ("card", "Card"),
    ("release", "Release"),
    ("bank", "Bank transfer"),
]


class Migration(migrations.Migration):
    dependencies = [("payments", "0001_squashed_0012")]

    operations = [
        migrations.AddField(
            model_name="orderrefund",
            name="made_by",
            field=models.CharField(blank=True, db_default="", default="", max_length=255),
        ),
        migrations.AlterField(model_name="transfer", name="kind", field=models.CharField(choices=KINDS, max_length=8)),
    ]
