"""The routes of the example's marketplace."""

from . import banks
from .shop import Shop
from .visit import MovedTwice


def marketplace_order(project):
    url = "/marketplace/payments/" if project.release else "/marketplace/orders/{pk}/pay/"
    cards = ("good", "declined", "slow", "3ds", "3ds", "app")
    bank = banks.Stripe(project.stripe)
    return Shop(bank, url, cards=cards, webhook="/marketplace/events/", has_orders=not project.release)


RECIPES = [marketplace_order]
FAILING = [(marketplace_order, "0.6.0", MovedTwice)]  # The guide of 0.6.0 paid an order by the route that has none.
PLAYED = set()
