from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("payouts", "0003_fill_payment_rows")]

    operations = [
        migrations.RemoveField(model_name="payout", name="attempt"),
        migrations.RemoveField(model_name="payout", name="queued_at"),
        migrations.RemoveField(model_name="payout", name="reference"),
        migrations.RemoveField(model_name="payout", name="status"),
    ]
