"""Give each paid order its payment. Stop the shop's workers first, because the former code writes other statuses."""

from typing import Any

from django.core.management import CommandError
from django.db import migrations
from django.db.models import OuterRef, Subquery

KNOWN_STATUSES = ("open", "paid", "canceled")


def refuse_what_would_be_lost(apps: Any, schema_editor: Any) -> None:
    alias = schema_editor.connection.alias
    orders = apps.get_model("storefront", "Order").objects.using(alias)
    if unknown := set(orders.exclude(status__in=KNOWN_STATUSES).values_list("status", flat=True)):
        raise CommandError(
            f"Orders that are {sorted(unknown)} would lose their status, and could be paid again. Handle them in this "
            'migration, or make them "paid" or "canceled". Then migrate again.'
        )
    invoices = apps.get_model("storefront", "Invoice").objects.using(alias).filter(status="paying")
    if paying := list(invoices.values_list("pk", flat=True)):
        raise CommandError(
            f"The invoices {paying} are being paid, and the new code has no `collect` to finish them. Stop calling "
            "`collect`, let the sweeper and `check_invoices` of the former code settle them, and migrate again."
        )
    payments = apps.get_model("storefront", "Payment").objects.using(alias).filter(status="open", order__status="paid")
    if marked := list(payments.values_list("order", flat=True)):
        raise CommandError(
            f"The orders {marked} were marked as paid, but each has a payment at Stripe too. Let `check_payments` of "
            "the former code cancel it. If it has succeeded, refund it and delete its Payment. Then migrate again."
        )


def move_statuses(apps: Any, schema_editor: Any) -> None:
    alias = schema_editor.connection.alias
    payment = apps.get_model("storefront", "Payment")
    payments, orders = payment.objects.using(alias), apps.get_model("storefront", "Order").objects.using(alias)

    orders.filter(status="canceled").update(is_canceled=True)
    payments.update(amount=Subquery(orders.filter(pk=OuterRef("order")).values("amount")))
    payments.filter(status="disputed").update(is_disputed=True)
    payments.filter(status__in=["booked", "disputed"]).update(status="paid")
    payments.filter(status="open").update(status="paying")
    # These were free, or were paid in another way.
    unbooked = orders.filter(status="paid", payment=None).values_list("pk", "amount")
    payments.bulk_create([payment(order_id=pk, amount=amount, status="paid") for pk, amount in unbooked], 1000)


def move_tries(apps: Any, schema_editor: Any) -> None:
    alias = schema_editor.connection.alias
    tries = apps.get_model("storefront", "CardTry").objects.using(alias)
    orders = apps.get_model("storefront", "Order").objects.using(alias)
    for debt in set(tries.filter(debt__startswith="Order ").values_list("debt", flat=True)):
        tries.filter(debt=debt).update(order=orders.filter(pk=debt.removeprefix("Order ")).first())
    tries.filter(order=None).delete()


class Migration(migrations.Migration):
    dependencies = [("storefront", "0003_add_amounts_and_flags")]

    operations = [
        migrations.RunPython(refuse_what_would_be_lost),
        migrations.RunPython(move_statuses),
        migrations.RunPython(move_tries),
    ]
