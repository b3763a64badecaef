from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("payments", "0005_orders")]

    operations = [
        migrations.AddField(
            model_name="order",
            name="attempted_at",
            field=models.DateTimeField(blank=True, help_text="When the latest attempt began.", null=True),
        ),
    ]
