"""The example's storefront, which the guide to Stripe has its readers copy."""

from datetime import date, timedelta
from importlib import import_module

from django.core import mail
from django.db import transaction
from django.db.models import F
from django.http import HttpResponse
from django.utils import timezone

from django_idempotency import IdempotencyError
from django_idempotency.models import IdempotencyKey
from example_project.storefront.models import Order, Payment, Refund

from . import banks
from .shop import RefundDesk, Shop
from .visit import MovedTwice

CARTS = (["tea"], ["teapot"], ["tea", "tea"])


def load(name):
    """Import a module of the example, which is possible only once the fixtures have given it an API key."""
    return import_module(f"example_project.storefront.{name}")


def run_task(function, **arguments):
    """Return the status of an operation under ``@once`` as a response, which a forked worker can hand back."""
    try:
        return HttpResponse(status=function(**arguments).status)
    except IdempotencyError:
        return HttpResponse(status=503)


class Storefront(Shop):
    def run_jobs(self):
        load("jobs").check_payments()
        load("jobs").check_reversals()

    def count_effects(self):
        # The receipt's own key would hide a second task.
        IdempotencyKey.objects.filter(state="sealed").update(expires_at=timezone.now())
        return len(mail.outbox)

    def let_time_pass(self, duration):
        Payment.objects.update(tried_at=F("tried_at") - duration)
        Refund.objects.update(created_at=F("created_at") - duration)


class PayButton(Storefront):
    def place_order(self, owner):
        return Order.objects.create(owner=owner, items=["tea", "tea"], amount=2000)

    def press(self, browser, order, key, token):
        """The payment method is chosen afterwards, in the tab."""
        return browser.post(f"/shop/orders/{order.pk}/pay/", {"amount": order.amount}, "application/json")

    def change_the_cart(self, visit):
        cart = {"items": visit.random.choice(CARTS)}
        response = visit.browser.put(f"/shop/orders/{visit.order.pk}/", cart, "application/json")
        assert response.status_code in (204, 409, 503)

    def list_own_actions(self, visit):
        def look_at_the_order():
            assert visit.browser.get(f"/shop/orders/{visit.order.pk}/").status_code == 200

        def die_before_the_commit():
            with transaction.atomic():
                self.press(visit.browser, self.show(visit.order), None, None)
                transaction.set_rollback(True)

        return {look_at_the_order: 1, die_before_the_commit: 1}


class TwoWays(PayButton):
    def list_own_actions(self, visit):
        days = [date(2027, 1, 1)]

        def make_task():
            if visit.random.random() < 0.7:
                days.append(days[-1] + timedelta(days=1))
            card = visit.random.choice(["card", "declined", "declined", "3ds", "sepa"])
            arguments = {"order_id": visit.order.pk, "day": days[-1], "customer": "cus_1", "card": card}
            return lambda: run_task(load("saved_cards").charge_saved_card, **arguments)

        def charge_the_saved_card():
            visit.see(make_task()())

        def kill_the_task():
            visit.kill(make_task())

        # The first press leaves an intent, which keeps the task out until a changed cart or its age cancels it.
        def charge_after_a_week():
            visit.wait_for_days(8)
            self.run_jobs()
            visit.random.choice([charge_the_saved_card, kill_the_task])()

        return super().list_own_actions(visit) | {charge_the_saved_card: 5, kill_the_task: 2, charge_after_a_week: 5}


class Refunds(Storefront, RefundDesk):
    def place_order(self, owner):
        order = Order.objects.create(owner=owner, items=["tea"] * 5, amount=5000)
        intent = self.bank.server.add("payment_intent", {"amount": 5000, "metadata": {}})
        self.bank.server.advance(intent, "succeeded")
        Payment.objects.create(order=order, amount=5000, intent=intent["id"], status="paid")
        return order

    def read_page(self, browser, order):
        """Read the rows, not the view: its GET asks Stripe, and would hide what the webhook and the job have missed."""
        return list(order.refunds.values_list("amount", "status"))

    def press(self, browser, order, key, total):
        url = f"/shop/orders/{order.pk}/refunds/"
        return browser.post(url, {"total": total}, "application/json", headers={"Idempotency-Key": key})

    def list_own_actions(self, visit):
        def open_the_page():
            assert visit.browser.get(f"/shop/orders/{visit.order.pk}/refunds/").status_code == 200

        return {open_the_page: 2}


def pay_button(project):
    return PayButton(banks.Stripe(project.stripe), model=Order, webhook="/shop/events/")


def two_ways_to_pay(project):
    return TwoWays(banks.Stripe(project.stripe), model=Order, webhook="/shop/events/")


def two_ways_with_a_guard_each(project):
    """The task forgets an intent of the Pay button, which a tab can still confirm."""
    saved_cards = load("saved_cards")
    begin = saved_cards.begin

    def forget_and_begin(order_id, card):
        Payment.objects.filter(status="paying").exclude(intent="").delete()
        return begin(order_id, card)

    project.monkeypatch.setattr(saved_cards, "begin", forget_and_begin)
    return two_ways_to_pay(project)


def partial_refunds(project):
    return Refunds(banks.Stripe(project.stripe), model=Order, webhook="/shop/events/")


RECIPES = [pay_button, two_ways_to_pay, partial_refunds]
FAILING = [(two_ways_with_a_guard_each, MovedTwice)]
PLAYED = set()
