from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("storefront", "0007_guard_booked_payments")]

    operations = [migrations.AlterModelOptions(name="payment", options={"verbose_name_plural": "storefront payments"})]
