from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("bookshop", "0001_squashed_0012")]

    operations = [migrations.AlterModelOptions(name="order", options={"verbose_name_plural": "bookshop orders"})]
