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

    is_refunded_by_hand = False
    for refund in STRIPE.client.v1.refunds.list({"payment_intent": payment.intent}).auto_paging_iter():
        metadata = refund.to_dict()["metadata"] or {}
        pk = metadata.get("shop_refund", refund.id)  # A refund from Stripe's dashboard has no such metadata.
        row, is_new = Refund.objects.get_or_create(pk=pk, order=order, amount=refund.amount)
        if refund.status and refund.status != row.status:
            save_status(row, refund.status)
        if is_new:
            is_refunded_by_hand = True
    if is_refunded_by_hand and order.refunds.filter(status="sending").exists():
        logger.error("%s was refunded by hand while another refund is being sent.", order)

    disputes = STRIPE.client.v1.disputes.list({"payment_intent": payment.intent})
    same_payment = Payment.objects.filter(pk=payment.pk)
    if all(dispute.status in ("won", "warning_closed") for dispute in disputes):
        same_payment.update(is_disputed=False)
    elif same_payment.filter(is_disputed=False).update(is_disputed=True):
        logger.error("%s is disputed.", payment)


def save_status(refund: Refund, status: str) -> None:
    refund.status = status
    refund.save()
    if status in Refund.FAILED:
        logger.error("%s has not reached the customer.", refund)
