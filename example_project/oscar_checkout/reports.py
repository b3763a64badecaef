from datetime import timedelta
from typing import Any

from django.utils import timezone

from .payments import CANCELED, STRIPE, Order


def find_unpaid_orders(age: timedelta = timedelta(hours=1)) -> Any:
    """Return the orders whose card was not debited, whatever the cause. This does not ask Stripe.

    If the card's source has a transaction "Release", its hold has expired or was canceled, and no money has moved.
    Cancel the order, or add a source for another payment.

    Otherwise no worker runs, or the capture fails. Remove the cause, and call ``stage(recheck, source.reference)``
    before the hold expires. If a ``capture`` was given up, delete its task in the admin afterwards.
    """
    unpaid = Order.objects.filter(sources__source_type__name=STRIPE).exclude(sources__amount_debited__gt=0)
    return unpaid.filter(date_placed__lt=timezone.now() - age).exclude(status=CANCELED)
