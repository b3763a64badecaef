"""Gives each payout its latest ``Attempt``, and its ``Payment`` if it is paid or being paid. Stop all workers first."""

from typing import Any

from django.db import migrations

KNOWN_STATUSES = ("waiting", "sending", "paid", "failed")


def add_payments(apps: Any, schema_editor: Any) -> None:
    using = schema_editor.connection.alias
    payouts = apps.get_model("payouts", "Payout").objects.using(using)
    payments = apps.get_model("payouts", "Payment").objects.using(using)
    if unknown := set(payouts.exclude(status__in=KNOWN_STATUSES).values_list("status", flat=True)):
        raise ValueError(f"Payouts that are {sorted(unknown)} could be sent. Handle them in this migration.")

    for payout in payouts.iterator():
        # Only an attempt without a reference can begin. A waiting payout may have that of an earlier attempt.
        reference = "" if payout.status == "waiting" else payout.reference or "none"
        payout.attempts.create(number=payout.attempt, queued_at=payout.queued_at, reference=reference)
        if payout.status in ("sending", "paid"):
            status = "paid" if payout.status == "paid" else "paying"
            payments.create(payout=payout, amount=payout.amount, status=status, reference=payout.reference)


def restore_statuses(apps: Any, schema_editor: Any) -> None:
    using = schema_editor.connection.alias
    payouts = apps.get_model("payouts", "Payout").objects.using(using)
    attempts = apps.get_model("payouts", "Attempt").objects.using(using)
    payments = apps.get_model("payouts", "Payment").objects.using(using)
    for attempt in attempts.order_by("number"):
        status = "failed" if attempt.reference else "waiting"
        payouts.filter(pk=attempt.payout_id).update(
            status=status, attempt=attempt.number, queued_at=attempt.queued_at, reference=attempt.reference
        )
    payouts.filter(payment__status="paying").update(status="sending")
    payouts.filter(payment__status="paid").update(status="paid")
    attempts.all().delete()
    payments.all().delete()


class Migration(migrations.Migration):
    dependencies = [("payouts", "0002_payment_rows")]

    operations = [migrations.RunPython(add_payments, restore_statuses)]
