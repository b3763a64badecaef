from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("storefront", "0001_squashed_0008")]

    operations = [
        migrations.AddField(
            model_name="refund",
            name="made_by",
            field=models.CharField(blank=True, db_default="", default="", max_length=255),
        ),
    ]
