from django.db import transaction
from oscar.apps.basket import middleware
from oscar.apps.basket.abstract_models import AbstractBasket

from .baskets import lock_if_open


class BasketMiddleware(middleware.BasketMiddleware):
    @transaction.atomic
    def merge_baskets(self, master: AbstractBasket, slave: AbstractBasket) -> None:
        """A guest who logs in while their basket is being ordered must not get its items again."""
        if lock_if_open(slave):
            super().merge_baskets(master, slave)
