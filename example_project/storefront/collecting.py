"""Not named ``operations`` here, because the sweeper would import it in a project without the extra ``stripe`` too."""

# What the guide shows begins here.
# shop/operations.py, at the end
import logging
from datetime import date
from functools import partial
from typing import Any

from django.db.models import Q

from django_idempotency.functions import once
from django_idempotency.operations import Answer, Declined, Op, operation

from . import tries
from .account import STRIPE
from .models import Invoice

logger = logging.getLogger(__name__)


@once(key="{invoice_id}:{day}")
@operation("shop.collect", systems=STRIPE.systems)
def collect(op: Op, *, invoice_id: int, day: date) -> Answer:
    invoice = Invoice.objects.filter(pk=invoice_id)
    debt = f"Invoice {invoice_id}"

    def begin() -> dict[str, Any] | None:
        row = invoice.select_for_update().filter(status="open").first()
        if row is None or not tries.may_try(debt, row.payment_method):
            return None
        invoice.filter(status="open").update(status="paying", tried_on=day)
        return {"amount": row.amount, "customer": row.customer, "payment_method": row.payment_method}

    params = op.phase("begin", begin)
    if params is None:
        return op.finish(lambda: None, status=409)
    params |= {"currency": "eur", "confirm": True, "off_session": True}
    card = params["payment_method"]
    this_attempt = Q(status="paying", tried_on=day)

    def reopen(declined: Declined) -> None:
        tries.count_decline(debt, card, declined)
        invoice.filter(this_attempt).update(status="open", intent="")

    try:
        intent = STRIPE.payment_intents.create(op, "charge", params)
    except Declined as declined:
        return op.finish(partial(reopen, declined), status=402)
    has_succeeded = intent["status"] == "succeeded"  # Otherwise Stripe is still processing it.

    def save_intent() -> None:
        tries.count_try(debt, card)  # A debit can still fail.
        # Other code may have reopened the invoice, which must not be charged again.
        unpaid = invoice.filter(this_attempt | Q(status="open"))
        if not unpaid.update(status="paid" if has_succeeded else "paying", tried_on=day, intent=intent["id"]):
            logger.error("%s was changed while the intent %s charged it.", debt, intent["id"])

    return op.finish(save_intent, status=201 if has_succeeded else 202)


# And here it ends.
