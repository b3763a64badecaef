"""The example's recipes for any processor, and the tutorial's."""

import re
from dataclasses import dataclass, replace
from datetime import timedelta
from decimal import Decimal
from types import SimpleNamespace

from django.db import connection, transaction
from django.db.models import F
from django.http import HttpResponse
from django.shortcuts import get_object_or_404
from django.urls import reverse

from django_idempotency import IdempotencyError, functions
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations.definitions import registry
from example_project.payments import billing, checkout, jobs, ledger, orders, refunds
from example_project.payments.factories import AccountFactory, SubscriptionFactory
from example_project.payments.models import Account, CardPayment, Order, OrderRefund, Payment, Subscription, Transfer

from .banks import REFUNDED_BY_HAND, Processor
from .customer import Customer
from .shop import PRICE, RefundDesk, Shop
from .staff import Colleagues, SentAnotherAmount
from .visit import CannotTryAgain, MovedTwice, PaidUnseenAmount

GUIDE = "docs/how-to/payments.md"
TUTORIAL = "docs/tutorial/card-payments.md"
CHARGE = "pay_before"
ROUTE = "orders/<pk>/pay/"
CARDS_WITHOUT_DEBITS = ("good", "good", "declined")
"""For the tutorial and for top-ups, whose processors answer each payment at once."""


def make_bank_of_the_example(project, kind=Processor):
    project.processor.imitate_the_example()
    return kind(project.processor)


def read_revenue():
    return ledger.balance(Account.objects.house(Account.Kind.REVENUE, Order.CURRENCY))


# Orders


@dataclass
class OrderShop(Shop):
    model: type = Order
    token_field: str = "card"

    def change_the_cart(self, visit):
        orders.add_to_cart(visit.order.pk, 100)

    def run_jobs(self):
        jobs.settle_payments()

    def read_status(self, order):
        """Also check that staff find the order while it is being paid, or has another amount than its payment."""
        payment = self.find_payment(order)
        is_unsettled = payment is not None and (payment.status, payment.amount) != ("paid", self.read_price(order))
        assert jobs.find_unsettled_orders(timedelta(0)).exists() == is_unsettled
        return order.status

    def count_effects(self):
        return Transfer.objects.count()

    def check_books(self, order):
        assert read_revenue() == self.read_paid_amount(order)


def any_processor(project):
    return OrderShop(make_bank_of_the_example(project), "/api/orders/{pk}/pay/")


def any_processor_with_void(project):
    definition = replace(checkout.pay_order.definition, void=checkout.cancel_payment)
    project.monkeypatch.setattr(checkout.pay_order, "definition", definition)
    project.monkeypatch.setitem(registry, definition.name, definition)
    return any_processor(project)


def any_processor_that_inserts_after_the_charge(project):
    def begin(order, attempt, shown):
        return shown if orders.lock_if_open(order) else None

    project.monkeypatch.setattr(orders, "begin", begin)
    return any_processor(project)


def any_processor_that_ignores_the_shown_amount(project):
    begin = orders.begin
    project.monkeypatch.setattr(orders, "begin", lambda order, attempt, shown: begin(order, attempt))
    return any_processor(project)


def form(project):
    return OrderShop(make_bank_of_the_example(project), is_form=True)


def without_a_clients_key(project, *, key="{order}:{card}"):
    code = project.find_block(GUIDE, "pay_once =").replace("{order}:{card}", key)
    pay_once = project.paste("jobs", code, once=functions.once, pay_order=checkout.pay_order).pay_once

    @transaction.non_atomic_requests
    def pay(request, pk):
        get_object_or_404(Order, pk=pk, owner=request.user)
        try:
            answer = pay_once(order=pk, card=request.POST["card"], shown=int(request.POST["amount"]))
        except IdempotencyError as error:
            answer = error
        return HttpResponse(status=answer.status)

    project.monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    project.serve(pay, ROUTE)
    return form(project)


def with_the_order_as_its_key(project):
    return without_a_clients_key(project, key="{order}")


@dataclass
class TutorialShop(OrderShop):
    cards: tuple = CARDS_WITHOUT_DEBITS

    def check_books(self, order):
        """It keeps none."""


def tutorial(project):
    bank = make_bank_of_the_example(project)
    bank.server.present = lambda found: found[0] if found else None
    project.settings.PROCESSOR = bank.server.address
    project.monkeypatch.delitem(registry, "payments.pay_order")  # The example has one of that name.
    project.add("models", SimpleNamespace(Order=Order, Payment=Payment))
    for name in ("processor", "operations", "views"):
        project.paste(name, project.find_block(TUTORIAL, f"# payments/{name}.py"))
    project.serve(project.app.views.OrderViewSet.as_view({"post": "pay"}), ROUTE)
    return TutorialShop(bank)


# The refund in the admin


class RefundingProcessor(Processor):
    faults = (*Processor.faults, "declined refund", "slow refund")

    def list_refunds(self):
        return [(refund["amount"], refund["status"]) for refund in self.server.refunds]

    def settle(self, succeeds):
        for refund in self.server.refunds:
            if refund["status"] == "pending":
                refund["status"] = "succeeded" if succeeds else "failed"

    def look_up(self, key):
        found = super().look_up(key)
        return replace(found, declined=True) if found.result.get("status") == "failed" else found

    def refund_in_the_dashboard(self):
        if all(refund["reference"] for refund in self.server.refunds):
            self.server.refund("by hand", {"charge": CHARGE, "amount": REFUNDED_BY_HAND, "reference": None}, None)

    def return_a_refund(self):
        for refund in self.server.refunds:
            if refund["status"] == "succeeded":
                refund["status"] = "failed"
                return


@dataclass
class AdminDesk(RefundDesk):
    model: type = Order
    amount: int = 500

    def receive(self, seed):
        return Colleagues(self, seed)

    def place_order(self, owner):
        order = Order.objects.create(owner=owner, amount=PRICE)
        Payment.objects.create(order=order, amount=PRICE, status="paid", charge=CHARGE)
        return order

    def read_page(self, browser, order):
        """The shop does not know whether an unfinished refund is pending, so staff look that up."""
        at_the_bank = {refund["key"]: refund["status"] for refund in self.bank.server.refunds}
        in_dashboard = refunds.sum_dashboard_refunds(order.payment)
        page = [(in_dashboard, "succeeded")] if in_dashboard else []
        for refund in OrderRefund.objects.all():
            unfinished = "pending" if at_the_bank.get(refund.attempt) == "pending" else "sending"
            page.append((refund.amount, {"refunded": "succeeded", "failed": "failed"}.get(refund.status, unfinished)))
        return page

    def open_form(self, browser, order):
        """Return the sum in the form's hidden field, or None if the page has no form."""
        page = browser.get(reverse("admin:refund_payment", args=[order.payment.pk]))
        assert page.status_code == 200
        found = re.search(r'name="shown" value="(\d+)"', page.text)
        return int(found[1]) if found else None

    def press(self, browser, order, key, form):
        shown, amount = form
        url = reverse("admin:refund_payment", args=[order.payment.pk])
        return browser.post(url, {"shown": shown, "amount_now": Decimal(amount) / 100})

    def run_jobs(self):
        jobs.settle_payments()

    def count_effects(self):
        return Transfer.objects.count()

    def check_books(self, order):
        assert read_revenue() == -order.payment.refunded


def refund_in_the_admin(project):
    return AdminDesk(make_bank_of_the_example(project, RefundingProcessor))


def refund_that_ignores_the_shown_sum(project):
    begin = refunds.begin
    project.monkeypatch.setattr(refunds, "begin", lambda *arguments, made_by: begin(*arguments[:-1]))
    return refund_in_the_admin(project)


def refund_that_adds_to_the_present_sum(project):
    begin = refunds.begin

    def add(order, charge, attempt, total, refunded, made_by):
        return begin(order, charge, attempt, Payment.objects.get().refunded + total - refunded)

    project.monkeypatch.setattr(refunds, "begin", add)
    return refund_in_the_admin(project)


# Top-ups and billing


class CustomerWhoKeepsTheKey(Customer):
    """Where each new key is a new payment, a client takes a new key only after a decline."""

    pays_in_two_tabs = False

    def __init__(self, shop, seed):
        super().__init__(shop, seed)
        self.declined_keys = set()

    def press(self, key, content):
        response = super().press(key, content)
        if response.status_code == 402:
            self.declined_keys.add(key)
        return response

    def fill_in_form(self):
        if not self.sent or self.sent[-1][0] in self.declined_keys:
            return super().fill_in_form()
        return self.sent[-1]

    def change_the_card(self):
        key, token = self.sent[-1][0], self.choose_token()
        if self.press(key, token).status_code not in (409, 422):  # The key was free, and now belongs to this card.
            self.sent[-1] = (key, token)

    def pay_at_last(self):
        if self.press(*self.sent[-1]).status_code == 402:
            super().pay_at_last()


@dataclass
class AccountShop(Shop):
    """Its "order" is an account that is to be credited once."""

    cards: tuple = CARDS_WITHOUT_DEBITS
    takes_transfers: bool = False

    def receive(self, seed):
        return CustomerWhoKeepsTheKey(self, seed)

    def place_order(self, owner):
        return AccountFactory(owner=owner, funds=0)

    def list_rows(self, account):
        return [Account.objects.get(pk=account.pk), *Subscription.objects.all()]

    def list_models(self):
        return Account._meta.app_config.get_models()

    def count_effects(self):
        return Transfer.objects.count()

    def read_price(self, account):
        return PRICE

    def read_status(self, account):
        statuses = set(account.card_payments.values_list("status", flat=True))
        if "reserved" in statuses:
            return "paying"
        return "paid" if "authorised" in statuses else "open"

    def press(self, browser, account, key, token):
        body = {"account": account.pk, "amount": PRICE, "currency": account.currency, "card": token}
        return browser.post(self.url.format(pk=account.pk), body, "application/json", headers={"Idempotency-Key": key})

    def check_books(self, account):
        assert ledger.balance(account) == PRICE


def example_card_payment(project):
    return AccountShop(make_bank_of_the_example(project), "/api/card-payments/")


def example_top_up(project):
    return AccountShop(make_bank_of_the_example(project), "/api/accounts/{pk}/top-up/")


class Subscriber(Customer):
    def pay_at_last(self):
        self.wait_for_days(3)
        self.press(self.open_a_tab(), self.bank.make_token("good"))


@dataclass
class BillingShop(AccountShop):
    """To press is to save a card, and to run the month's billing."""

    has_orders: bool = False

    def receive(self, seed):
        return Subscriber(self, seed)

    def place_order(self, owner):
        return SubscriptionFactory(account=super().place_order(owner), amount=PRICE).account

    def press(self, browser, account, key, token):
        Subscription.objects.update(card=token)
        ((_, outcome),) = billing.bill("2026-12")
        if isinstance(outcome, Exception) and not isinstance(outcome, IdempotencyError):
            raise outcome
        return HttpResponse(status=outcome.status)

    def run_jobs(self):
        list(billing.bill("2026-12"))

    def let_time_pass(self, duration):
        CardPayment.objects.update(created_at=F("created_at") - duration, settled_at=F("settled_at") - duration)
        if duration > timedelta(days=1):  # the example's retention
            IdempotencyKey.objects.filter(state="sealed").delete()


def example_billing(project):
    return BillingShop(make_bank_of_the_example(project))


RECIPES = [
    any_processor,
    any_processor_with_void,
    without_a_clients_key,
    form,
    refund_in_the_admin,
    tutorial,
    example_card_payment,
    example_top_up,
    example_billing,
]
FAILING = [
    (any_processor_that_inserts_after_the_charge, MovedTwice),
    (any_processor_that_ignores_the_shown_amount, PaidUnseenAmount),
    (with_the_order_as_its_key, CannotTryAgain),
    (refund_that_ignores_the_shown_sum, SentAnotherAmount),
    (refund_that_adds_to_the_present_sum, MovedTwice),
]
PLAYED = {(GUIDE, "payments.pay_order"), (TUTORIAL, "payments.pay_order")}
