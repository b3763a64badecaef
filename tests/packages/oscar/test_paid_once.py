"""The generated visitors of the ledger test in an Oscar shop. VISITS=200 plays more of them."""

import os
from dataclasses import dataclass
from decimal import Decimal

import pytest
from django.contrib.messages import ERROR
from oscar.apps.basket.models import Basket
from oscar.apps.order.models import Order
from oscar.apps.payment.models import Source, Transaction

from django_idempotency.outbox import stage
from example_project.oscar_checkout.payments import is_paid
from example_project.oscar_checkout.tasks import recheck
from tests.packages.extras.payments.paying import banks
from tests.packages.extras.payments.paying.shop import PRICE, Shop

from .shop import PREVIEW, add_source_in_the_admin, let_pauses_run_out, make_product, sweep_and_work, work


@dataclass
class OscarShop(Shop):
    """What the visitor calls the order is the basket. Oscar's order exists only once the card is authorized."""

    cards: tuple = ("good", "good", "declined", "slow", "3ds", "app")
    has_orders: bool = False
    takes_transfers: bool = False
    """Without an order, staff have nowhere to book one. They try whenever there is one: see ``list_own_actions``."""

    def place_order(self, owner):
        basket = Basket.objects.create(owner=owner)
        self.add_item(basket)
        return basket

    def add_item(self, basket):
        product = make_product(Decimal(PRICE) / 100, "EUR")
        record = product.stockrecords.get()
        basket.lines.create(product=product, stockrecord=record, line_reference=record.pk, price_currency="EUR")

    def find_order(self, basket):
        return Order.objects.filter(basket=basket).first()

    def read_price(self, basket):
        return PRICE * (self.find_order(basket) or basket).lines.count()

    def read_status(self, basket):
        order = self.find_order(basket)
        if order is None:
            return "open"
        return "paid" if is_paid(order) else "paying"

    def read_paid_amount(self, basket):
        return sum(source.amount_debited for source in self.find_order(basket).sources.all()) * 100

    def press(self, browser, basket, key, token):
        browser.get("/checkout/shipping-method/")
        amount = f"{basket.amount / 100:.2f} EUR"
        return browser.post(PREVIEW, {"action": "place_order", "token": token, "amount": amount})

    def change_the_cart(self, visit):
        if not self.find_order(visit.order):
            self.add_item(visit.order)

    def book_transfer(self, basket):
        order = self.find_order(basket)
        return order is not None and add_source_in_the_admin(order).level != ERROR

    def list_own_actions(self, visit):
        def release_the_hold_and_book_a_transfer():
            source = Source.objects.filter(order__basket=visit.order).first()
            if source and self.bank.server.create_cancel({"id": source.reference})[0] == 200:
                stage(recheck, source.reference)
                work()
                visit.book_transfer()
                assert visit.transfers

        return {visit.book_transfer: 4, release_the_hold_and_book_a_transfer: 2, work: 2}

    def list_rows(self, basket):
        sources = Source.objects.filter(order__basket=basket)
        return [Basket.objects.get(pk=basket.pk), *Order.objects.filter(basket=basket), *sources]

    def list_models(self):
        return [model for each in (Basket, Order, Source) for model in each._meta.app_config.get_models()]

    def count_effects(self):
        return Order.objects.count() + Transaction.objects.count()

    def run_jobs(self):
        let_pauses_run_out()
        sweep_and_work()


@pytest.mark.usefixtures("enter")
@pytest.mark.parametrize("seed", range(int(os.environ.get("VISITS", "15"))))
def test_money_moves_once_whatever_a_visitor_presses(shop, seed):
    visit = OscarShop(banks.Stripe(shop.stripe)).receive(seed)
    visit.play()
    visit.check_the_end()
    visit.back_office.save_old_copies_of_every_model()
