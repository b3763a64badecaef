import logging
from datetime import timedelta

from celery import shared_task
from oscar.apps.payment.abstract_models import AbstractSource

from django_idempotency.functions import once
from django_idempotency.tasks import IdempotentTask

from .account import intents
from .payments import RELEASE, STRIPE, Source, Transaction, is_canceled, lock, sum_debits

logger = logging.getLogger(__name__)

OPTIONS = {
    "base": IdempotentTask,
    "autoretry_for": (Exception,),
    "give_up_after": timedelta(hours=12),
}


@shared_task(**OPTIONS)
@once(key="{intent_id}")
def capture(intent_id: str) -> None:
    settle(intent_id)


@shared_task(**OPTIONS)
@once(key="{staged_id}")
def recheck(intent_id: str, staged_id: str) -> None:
    """Bring an order up to date with Stripe. ``stage(recheck, intent_id)`` is safe at any time."""
    settle(intent_id)


def settle(intent_id: str) -> None:
    """Capture the hold, or release it if the order is canceled, and book what Stripe has done."""
    card = Source.objects.filter(reference=intent_id, source_type__name=STRIPE)
    order = card.get().order
    # Ask first, because an earlier run may have died just after capturing.
    intent = intents.retrieve(intent_id)
    if intent.status == "requires_capture":
        # Of two runs that get here at once, Stripe refuses one. Another processor must do so too.
        intent = intents.cancel(intent_id) if is_canceled(order) else intents.capture(intent_id)

    lock(order)
    source = card.get()  # Staff or another run may have changed it, or its order, while Stripe was asked.
    if intent.status == "succeeded":
        book(source)
    elif intent.status == "canceled":
        reopen(source)
    else:
        raise RuntimeError(f"The payment of order {order.number} has the status {intent.status}.")


def book(source: AbstractSource) -> None:
    # An order of a hook that charged at once is debited without a transaction.
    if not source.amount_debited and not source.transactions.filter(txn_type=Transaction.DEBIT).exists():
        source.is_captured = True  # The receivers refuse a debit that Stripe has not confirmed.
        source.debit(source.amount_allocated, reference=source.reference)
    if is_canceled(source.order) and source.amount_available_for_refund:
        logger.error("Order %s is canceled, but was charged. Refund %s.", source.order.number, source.reference)
    elif source.amount_available_for_refund and sum_debits(source.order) > source.order.total_incl_tax:
        # update() and bulk_create() get past the receivers.
        logger.error("Order %s was also paid in another way. Refund %s.", source.order.number, source.reference)


def reopen(source: AbstractSource) -> None:
    """From now on, staff can book another payment."""
    details = {"amount": source.amount_allocated, "reference": source.reference}
    _, is_new = source.transactions.get_or_create(txn_type=RELEASE, defaults=details)
    if is_new and not is_canceled(source.order):
        logger.error("Order %s is not paid, and its hold is canceled.", source.order.number)
