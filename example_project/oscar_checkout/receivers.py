"""Rules for each ``save()``, whether it comes from Oscar's dashboard, from Django's admin or from your code."""

from typing import Any

from django.db import transaction
from django.db.models.signals import post_save, pre_save
from django.dispatch import receiver
from oscar.apps.order.exceptions import InvalidShippingEvent

from django_idempotency.outbox import stage

from . import baskets, payments
from .tasks import recheck

# Old copies are corrected after their save(). A check before it would miss a transaction that the UPDATE waits for.


@receiver(post_save, sender="basket.Basket")
def keep_basket_closed(instance: Any, **_: Any) -> None:
    baskets.close_if_ordered(instance)


@receiver(post_save, sender="payment.Source")
def keep_totals(instance: Any, **_: Any) -> None:
    payments.restore_totals(instance)


@receiver(post_save, sender="payment.Transaction")
def count_transaction(instance: Any, **_: Any) -> None:
    """``refund()`` of an old copy adds its amount to an old total."""
    payments.restore_totals(instance.source)


@receiver(pre_save, sender="payment.Source")
@transaction.atomic
def check_source(instance: Any, **_: Any) -> None:
    cards = payments.find_cards(instance.order)
    if not cards.exists() or getattr(instance, "is_captured", False):
        return  # What Stripe has done is always booked.
    if cards.filter(pk=instance.pk).exists():
        # debit() saves the total before its transaction is checked, and no atomic block may be there to undo that.
        if added := payments.count_new_debit(instance):
            payments.refuse_second_payment(instance.order, added, instance.order.sources)
        return
    order = payments.lock(instance.order)  # Of two people who book a transfer at once, the second must see the first.
    payments.refuse_second_payment(order, payments.count_share(instance), order.sources.exclude(pk=instance.pk))


# These two need no lock: a card's source is committed with its order, and a hold that is released stays so.


@receiver(pre_save, sender="payment.Transaction")
def check_transaction(instance: Any, **_: Any) -> None:
    order = instance.source.order
    cards = payments.find_cards(order)
    if instance.txn_type == instance.DEBIT and not cards.filter(reference=instance.reference).exists():
        payments.refuse_second_payment(order, instance.amount, cards)


@receiver(pre_save, sender="order.PaymentEvent")
def check_payment_event(instance: Any, **_: Any) -> None:
    if instance.event_type.name.lower() not in payments.REFUND_EVENTS:
        other_cards = payments.find_cards(instance.order).exclude(reference=instance.reference)
        payments.refuse_second_payment(instance.order, instance.amount, other_cards)


@receiver(pre_save, sender="order.ShippingEvent")
def check_shipping_event(instance: Any, **_: Any) -> None:
    order = instance.order
    if payments.find_cards(order).exists() and not payments.is_paid(order):
        raise InvalidShippingEvent(f"Order {order.number} is not paid. Wait until its payment sources are debited.")


@receiver(post_save, sender="order.OrderStatusChange")
def release_hold(instance: Any, **_: Any) -> None:
    """The capture may have read the order before it was canceled, or may have been given up."""
    if instance.new_status == payments.CANCELED:
        for card in payments.find_cards(instance.order):
            stage(recheck, card.reference)
