"""Monthly billing: an operation that runs without an HTTP request."""

from __future__ import annotations

import logging
from collections.abc import Iterator

from django_idempotency.functions import once
from django_idempotency.operations import Answer

from .models import Subscription
from .operations import card_payment

logger = logging.getLogger(__name__)

# No client sends a key here, so the key is the reference, which names the subscription and the month.
pay_once = once(key="{reference}", name="payments.billing")(card_payment)


def bill(month: str) -> Iterator[tuple[Subscription, Answer | Exception]]:
    """Charge each active subscription, and yield it with its answer or error. A second run charges nobody twice.

    :param month: such as ``2026-12``.
    """
    for subscription in Subscription.objects.filter(active=True).select_related("account"):
        try:
            answer = pay_once(
                account=str(subscription.account_id),
                amount=subscription.amount,
                reference=f"subscription {subscription.pk}, {month}",
                card=subscription.card,
            )
            yield subscription, answer
        except Exception as error:
            # One payment that fails, or whose outcome is unknown, must not stop the others.
            logger.exception("%s is not billed for %s.", subscription, month)
            yield subscription, error
