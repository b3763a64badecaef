"""Not named ``operations`` here, because the sweeper would import it in a project without the extra ``stripe`` too."""

# What the guide shows begins here.
# shop/operations.py, at the end
from datetime import date
from functools import partial

from django_idempotency.functions import once
from django_idempotency.operations import Answer, Declined, Op, operation

from . import payments, tries
from .account import STRIPE
from .models import Payment


@once(key="{order_id}:{day}:{card}")
@operation("shop.charge_saved_card", systems=STRIPE.systems)
def charge_saved_card(op: Op, *, order_id: int, day: date, customer: str, card: str) -> Answer:
    debt = f"Order {order_id}"

    def begin() -> dict[str, int] | None:
        order = payments.lock_order(order_id)
        if not payments.can_begin(order) or not tries.may_try(debt, card):
            return None
        row = Payment.objects.create(order=order)  # This row keeps the Pay button out.
        return {"payment": row.pk, "amount": order.amount}

    begun = op.phase("begin", begin)
    if begun is None:
        return op.finish(lambda: None, status=409)
    payment = Payment.objects.filter(pk=begun["payment"])
    params = {
        "amount": begun["amount"],
        "currency": "eur",
        "customer": customer,
        "payment_method": card,
        "confirm": True,
        "off_session": True,
        "metadata": {"shop_order": str(order_id)},
    }

    def reopen(declined: Declined) -> None:
        tries.count_decline(debt, card, declined)
        payment.delete()

    try:
        intent = STRIPE.payment_intents.create(op, "charge", params)
    except Declined as declined:
        return op.finish(partial(reopen, declined), status=402)
    has_succeeded = intent["status"] == "succeeded"

    def save_intent() -> None:
        order = payments.lock_order(order_id)
        tries.count_try(debt, card)  # A debit can still fail.
        payment.update(intent=intent["id"], is_processing=intent["status"] == "processing")
        if has_succeeded:
            payments.book(order, begun["amount"])

    return op.finish(save_intent, status=201 if has_succeeded else 202)


# And here it ends.
