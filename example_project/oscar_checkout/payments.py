"""What Oscar's models say about the payment of an order.

The ``reference`` of a card's source is the id of its PaymentIntent. Any ``save()`` can write old values over an order
or a source, so their histories decide: the order's status changes and the source's transactions are only added to.
"""

from decimal import Decimal
from typing import Any

from django.db.models import Sum
from oscar.apps.order.abstract_models import AbstractOrder
from oscar.apps.order.exceptions import InvalidPaymentEvent
from oscar.apps.payment.abstract_models import AbstractSource
from oscar.core.loading import get_model

Order = get_model("order", "Order")
Source = get_model("payment", "Source")
Transaction = get_model("payment", "Transaction")

CANCELED = "Cancelled"
"""The status of canceled orders in OSCAR_ORDER_STATUS_PIPELINE."""
REFUND_EVENTS = {"refund", "refunded"}
"""The names of the types of payment events that bring no money in, in lower case."""
STRIPE = "Stripe"
"""The name of the type of a card's source."""
RELEASE = "Release"
"""The type of the transaction which says that a hold can no longer be captured."""


def find_cards(order: AbstractOrder) -> Any:
    return Source.objects.filter(order=order, source_type__name=STRIPE)


def is_canceled(order: AbstractOrder) -> bool:
    return bool(order.status == CANCELED or order.status_changes.filter(new_status=CANCELED).exists())


def lock(order: AbstractOrder) -> AbstractOrder:
    return Order.objects.select_for_update().get(pk=order.pk)


def sum_debits(order: AbstractOrder) -> Decimal:
    return Decimal(Source.objects.filter(order=order).aggregate(sum=Sum("amount_debited", default=0))["sum"])


def is_paid(order: AbstractOrder) -> bool:
    return bool(sum_debits(order) >= order.total_incl_tax)


def count_share(source: AbstractSource) -> Decimal:
    """Return what this source has paid, or still can."""
    return Decimal(max(source.amount_allocated, source.amount_debited) - source.amount_refunded)


def count_new_debit(source: AbstractSource) -> Decimal:
    """Return what ``save()`` of this copy would add to the debits that are booked."""
    stored = Source.objects.get(pk=source.pk).amount_debited
    debits = source.transactions.filter(txn_type=Transaction.DEBIT).aggregate(sum=Sum("amount", default=0))["sum"]
    return Decimal(max(source.amount_debited - max(stored, debits), 0))


def refuse_second_payment(order: AbstractOrder, amount: Decimal, other_sources: Any) -> None:
    covered = sum(count_share(source) for source in other_sources.exclude(transactions__txn_type=RELEASE))
    if covered and amount > max(order.total_incl_tax - covered, 0):
        raise InvalidPaymentEvent(
            f"Order {order.number} is paid, or is being paid by card. Refund the new payment, "
            "or first book the refund of the earlier one, or the release of the card's hold."
        )


def restore_totals(source: AbstractSource) -> None:
    """Let no total of a card's source be less than its transactions."""
    card = Source.objects.filter(pk=source.pk, source_type__name=STRIPE)
    for kind, field in [(Transaction.DEBIT, "amount_debited"), (Transaction.REFUND, "amount_refunded")]:
        total = source.transactions.filter(txn_type=kind).aggregate(sum=Sum("amount", default=0))["sum"]
        card.filter(**{f"{field}__lt": total}).update(**{field: total})
