from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("payments", "0011_guard_booked_payments")]

    operations = [migrations.AlterModelOptions(name="payment", options={"verbose_name_plural": "order payments"})]
