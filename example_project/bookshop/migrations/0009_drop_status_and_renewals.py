from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [
        ("bookshop", "0008_give_orders_their_payments"),
    ]

    operations = [
        migrations.DeleteModel(name="CardAttempt"),
        migrations.DeleteModel(name="Credit"),
        migrations.DeleteModel(name="Renewal"),
        migrations.RemoveField(model_name="order", name="attempt"),
        migrations.RemoveField(model_name="order", name="begun_at"),
        migrations.RemoveField(model_name="order", name="failures"),
        migrations.RemoveField(model_name="order", name="intent"),
        migrations.RemoveField(model_name="order", name="paid_by"),
        migrations.RemoveField(model_name="order", name="paid_until"),
        migrations.RemoveField(model_name="order", name="session"),
        migrations.RemoveField(model_name="order", name="status"),
    ]
