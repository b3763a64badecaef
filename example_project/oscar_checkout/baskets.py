"""A basket becomes one order. The order proves that, because any ``save()`` can write an old status on the basket."""

from oscar.apps.basket.abstract_models import AbstractBasket
from oscar.core.loading import get_model

Basket = get_model("basket", "Basket")


def lock_if_open(basket: AbstractBasket) -> bool:
    """Return whether the basket has no order, and still has the status with which it was read."""
    row = Basket.objects.filter(pk=basket.pk)
    row.select_for_update().first()
    close_if_ordered(basket)
    # A basket is frozen while its customer is at a wallet's site.
    return basket.status in (Basket.OPEN, Basket.FROZEN) and row.filter(status=basket.status).exists()


def close_if_ordered(basket: AbstractBasket) -> None:
    Basket.objects.filter(pk=basket.pk, order__isnull=False).update(status=Basket.SUBMITTED)
