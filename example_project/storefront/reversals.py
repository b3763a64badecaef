# What the guide shows begins here.
# shop/reversals.py
import logging

from django.db import transaction

from . import payments
from .account import STRIPE
from .models import Payment, Refund

logger = logging.getLogger(__name__)


@transaction.atomic
def record_reversals(payment: Payment) -> None:
    """Ask Stripe for the refunds and the disputes of a payment, and record them."""
    order = payments.lock_order(payment.order_id)
    payments.refresh(order)  # The event of the payment itself may still be on its way.

    for refund in STRIPE.client.v1.refunds.list({"payment_intent": payment.intent}).auto_paging_iter():
        metadata = refund.to_dict()["metadata"] or {}
        pk = metadata.get("shop_refund", refund.id)  # A refund from Stripe's dashboard has no such metadata.
        row, _ = Refund.objects.get_or_create(pk=pk, order=order, amount=refund.amount)
        if refund.status and refund.status != row.status:
            row.status = refund.status
            row.save()
            if row.status in ("failed", "canceled"):
                logger.error("%s has not reached the customer.", row)

    disputes = STRIPE.client.v1.disputes.list({"payment_intent": payment.intent})
    same_payment = Payment.objects.filter(pk=payment.pk)
    if all(dispute.status in ("won", "warning_closed") for dispute in disputes):
        same_payment.filter(status="disputed").update(status="booked")
    elif same_payment.filter(status="booked").update(status="disputed"):
        logger.error("%s is disputed.", payment)


# And here it ends.
