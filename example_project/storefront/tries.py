# What the guide shows begins here.
# shop/tries.py
import logging

from django_idempotency.operations import Declined

from .models import CardTry

logger = logging.getLogger(__name__)

MAX_TRIES = 8


def may_try(debt: str, card: str) -> bool:
    if CardTry.objects.filter(debt=debt, card=card).count() < MAX_TRIES:
        return True
    logger.error("%s is unpaid after %s tries of its saved card.", debt, MAX_TRIES)
    return False


def count_try(debt: str, card: str) -> None:
    CardTry.objects.create(debt=debt, card=card)


def count_decline(debt: str, card: str, declined: Declined) -> None:
    # After an outage, no bank has seen the charge, so the result names no intent.
    if isinstance(declined.result, dict) and declined.result.get("payment_intent"):
        count_try(debt, card)


# And here it ends.
