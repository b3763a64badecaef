from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("payments", "0008_fill_payment_rows")]

    operations = [
        migrations.RemoveField(model_name="order", name="attempt"),
        migrations.RemoveField(model_name="order", name="attempted_at"),
        migrations.RemoveField(model_name="order", name="charge"),
        migrations.RemoveField(model_name="order", name="status"),
    ]
