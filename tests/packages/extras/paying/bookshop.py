"""The guide to Checkout, which prints the code of the example's bookshop."""

from example_project.bookshop.models import Order

from . import banks
from .shop import PRICE, Shop
from .visit import MovedTwice


class CheckoutBank(banks.Stripe):
    def list_amounts(self):
        sessions = self.server.all("checkout.session", payment_status="paid")
        return super().list_amounts() + [session["amount_total"] for session in sessions]

    def confirm(self, response, card):
        for session in self.server.all("checkout.session", status="open", url=response.get("Location")):
            if card != "declined":  # The page asks for another card.
                self.server.complete(session, "unpaid" if card == "slow" else "paid")

    def settle(self, succeeds):
        super().settle(succeeds)
        for session in self.server.all("checkout.session", status="complete", payment_status="unpaid"):
            if session.get("has_failed"):
                continue
            if succeeds:
                self.server.change(session, "async_payment_succeeded", payment_status="paid")
            else:
                self.server.change(session, "async_payment_failed", has_failed=True)

    def let_days_pass(self, days):
        super().let_days_pass(days)
        for session in self.server.all("checkout.session", status="open"):
            self.server.change(session, "expired", status="expired")


class Bookshop(Shop):
    def place_order(self, owner):
        return Order.objects.create(owner=owner, product="book")

    def read_price(self, order):
        return PRICE


def stripe_checkout(project):
    url = "/bookshop/" if project.release else "/bookshop/orders/{pk}/pay/"
    options = {"model": Order, "webhook": "/bookshop/events/", "has_orders": not project.release}
    return Bookshop(CheckoutBank(project.stripe), url, is_form=True, **options)


RECIPES = [stripe_checkout]
FAILING = [(stripe_checkout, "0.6.0", MovedTwice)]  # The guide of 0.6.0 paid an order by the route that has none.
PLAYED = {("docs/how-to/stripe-checkout.md", "bookshop.pay_order")}
