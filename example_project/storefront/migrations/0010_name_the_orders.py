from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("storefront", "0009_refund_made_by")]

    operations = [migrations.AlterModelOptions(name="order", options={"verbose_name_plural": "storefront orders"})]
