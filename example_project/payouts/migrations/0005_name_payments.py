from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("payouts", "0004_remove_payout_status")]

    operations = [migrations.AlterModelOptions(name="payment", options={"verbose_name_plural": "payout payments"})]
