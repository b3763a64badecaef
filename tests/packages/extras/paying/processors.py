"""The recipes for any processor, as the docs print them, with what the docs leave to their reader."""

from dataclasses import dataclass, replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

from django import forms
from django.contrib.admin import AdminSite
from django.db import connection
from django.db.models import F
from django.db.models.functions import Now
from django.http import HttpResponse

from django_idempotency import IdempotencyError, functions
from django_idempotency.models import IdempotencyKey
from django_idempotency.operations import Declined, Happened
from django_idempotency.operations.definitions import registry
from django_idempotency.outbound import send_request
from example_project.payments import billing, ledger
from example_project.payments.factories import AccountFactory, SubscriptionFactory
from example_project.payments.models import Account, CardPayment, Order, Subscription

from . import banks
from .back_office import NobodyTold, Reopened
from .customer import Customer
from .shop import PRICE, RefundDesk, Shop
from .visit import CannotTryAgain, LeftOpen, MovedTwice

GUIDE = "docs/how-to/processors.md"
CHECKOUT = "docs/how-to/existing-checkout.md"
FORMS = "docs/how-to/form-payments.md"
RELEASED_FORMS = "docs/how-to/forms.md"
TUTORIAL = "docs/tutorial/card-payments.md"
ROUTE = "orders/<pk>/pay/"
CARDS_WITHOUT_DEBITS = ("good", "good", "declined")
"""For the processors of the tutorial and the example, which answer each payment at once."""
WARNING_IN_THE_GUIDE = (GUIDE, 'Do not call `save()`: it could write the "open" that it has read earlier')
WARNING_IN_THE_TUTORIAL = (TUTORIAL, "Do not call `order.save()` any more")


class Processor(banks.Processor):
    def look_up(self, key):
        """A person enters what the call would have returned, which may be a pending payment."""
        for found in self.server.payments + self.server.refunds:
            if found["key"] == key:
                return Happened(found, declined=found["status"] == self.server.failed)
        return Happened({}, declined=True)


# The guide, and the form that builds on it


@dataclass
class GuideShop(Shop):
    model: Any = Order
    warning_of_stale_saves: tuple = WARNING_IN_THE_GUIDE
    warning_of_marks: tuple = (GUIDE, "Do not mark an order as paid while its payment is pending.")
    app: Any = None

    def select_payables(self, order):
        return Order.objects.filter(pk=order.pk).exclude(status="paying", charge__gt="")

    def list_rows(self, order):
        return [Order.objects.get(pk=order.pk)]

    def list_own_actions(self, visit):
        def change_the_cart():
            self.app.carts.add_to_cart(visit.order.pk, SimpleNamespace(price=100))

        return {change_the_cart: 2}

    def run_jobs(self):
        self.app.jobs.settle_payments()

    def read_status(self, order):
        """Also check that staff find the order for exactly as long as it is being paid."""
        status = super().read_status(order)
        assert self.app.reports.find_unsettled_orders(timedelta(0)).exists() == (status == "paying")
        return status


def paste_guide(project, *, with_void=False):
    lines = SimpleNamespace(objects=SimpleNamespace(create=lambda **fields: None))
    project.add("models", SimpleNamespace(Order=Order, Line=lines))
    for name in ("orders", "carts", "operations", "jobs", "reports"):
        code = project.find_block(GUIDE, f"# shop/{name}.py")
        if name == "operations" and with_void:
            code = project.find_block(GUIDE, "def cancel_payment") + code
            code = code.replace("resolver=find_payment", "resolver=find_payment, void=cancel_payment")
        project.paste(name, code)


def any_processor(project, *, with_void=False):
    paste_guide(project, with_void=with_void)
    project.serve(project.paste("views", project.find_block(GUIDE, "# shop/views.py")).pay_order, ROUTE)
    return GuideShop(Processor(project.processor), app=project.app)


def any_processor_with_void(project):
    return any_processor(project, with_void=True)


def any_processor_that_checks_and_then_sets(project):
    """Only two simultaneous requests can find this fault."""

    def begin(order, attempt):
        row = Order.objects.get(pk=order)
        if row.status != "open":
            return None
        Order.objects.filter(pk=order).update(status="paying", attempt=attempt, attempted_at=Now(), charge="")
        return row.amount

    shop = any_processor(project)
    project.app.orders.begin = begin
    return shop


def any_processor_that_always_reopens(project):
    shop = any_processor(project)
    project.app.orders.reopen = lambda order, attempt: Order.objects.filter(pk=order).update(status="open")
    return shop


def any_processor_without_its_warning(project):
    return replace(any_processor(project), warning_of_stale_saves=())


def any_processor_without_orders(project):
    project.paste("operations", project.find_block(GUIDE, "# shop/operations.py"))
    project.serve(project.paste("views", project.find_block(GUIDE, "# shop/views.py")).payments, ROUTE)
    return Shop(Processor(project.processor), model=Order, has_orders=False)


def method_of_a_model(project, *, key="{order}:{token}"):
    paste_guide(project)
    del registry["shop.pay_order"]
    head = project.find_block(CHECKOUT, "# shop/operations.py").partition(" ...")[0].replace("{order}:{token}", key)
    before, _, declaration = project.find_block(GUIDE, "# shop/operations.py").partition("@operation")
    assert head.endswith(declaration.partition("token):")[0] + "token):")
    project.monkeypatch.setattr(functions, "_functions", {})
    project.paste("operations", before + head + declaration.partition("token):")[2])
    printed = project.paste(
        "method", project.find_block(CHECKOUT, "# shop/models.py"), models=SimpleNamespace(Model=object)
    )
    project.monkeypatch.setattr(Order, "pay", printed.Order.pay, raising=False)
    project.monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    project.serve(project.paste("views", project.find_block(CHECKOUT, "# shop/views.py")).pay_order, ROUTE)
    return GuideShop(Processor(project.processor), is_form=True, app=project.app)


def method_with_the_order_as_its_key(project):
    return method_of_a_model(project, key="{order}")


def make_sdk(project):
    """Return the ``processor`` that the guide to payments in forms describes."""

    def post(path, body, key, timeout):
        options = {"json": body, "headers": {"Idempotency-Key": key}, "timeout": timeout, "declined": [402]}
        return send_request(project.client, "POST", path, **options).json()

    def charge(amount, card, *, key, timeout):
        return post("/payments", {"amount": amount, "token": card, "reference": key}, key, timeout)

    def refund(charge, *, key, timeout):
        made = post("/refunds", {"payment": charge}, key, timeout)
        if made["status"] == "failed":
            raise Declined(made)
        if made["status"] == "pending":
            raise RuntimeError("The refund is pending.")
        return made

    return SimpleNamespace(charge=charge, refund=refund)


class PaymentForm(forms.Form):
    card = forms.CharField()


def form(project):
    paste_guide(project)
    code = project.find_block(FORMS, "def pay(request")
    project.serve(project.paste("views", code, PaymentForm=PaymentForm, processor=make_sdk(project)).pay, ROUTE)
    return GuideShop(Processor(project.processor), token_field="card", is_form=True, app=project.app)


def form_without_orders(project):
    class FormWithAmount(PaymentForm):
        amount = forms.IntegerField()

    names = {"PaymentForm": FormWithAmount, "processor": make_sdk(project), "record": lambda charge: None}
    code = project.find_block(RELEASED_FORMS, "def pay(request").replace('redirect("thanks")', 'redirect("/")')
    project.serve(project.paste("views", code, redirect=None, **names).pay, ROUTE)
    options = {"token_field": "card", "is_form": True, "cards": CARDS_WITHOUT_DEBITS, "has_orders": False}
    return Shop(Processor(project.processor), model=Order, **options)


# The refund in the admin


class RefundingProcessor(Processor):
    faults = (*Processor.faults, "declined refund", "slow refund")

    def list_refunds(self):
        return [(refund["amount"], refund["status"]) for refund in self.server.refunds]

    def settle(self, succeeds):
        for refund in self.server.refunds:
            if refund["status"] == "pending":
                refund["status"] = "succeeded" if succeeds else "failed"

    # The recipe has no webhook, so it cannot learn of these two. The guide leaves them to staff.

    def refund_in_the_dashboard(self):
        pass

    def return_a_refund(self):
        pass


@dataclass
class AdminDesk(RefundDesk):
    admin: Any = None

    def save_row(self, order):
        """The change form has read the order before the refund, and saves it afterwards."""
        self.admin.save_model(None, order, SimpleNamespace(changed_data=["owner"]), change=True)

    def place_order(self, owner):
        _, payment = self.bank.server.pay("paid before", {"amount": PRICE, "token": "good", "reference": "order"})
        return Order.objects.create(owner=owner, amount=PRICE, status="paid", charge=payment["id"])

    def read_page(self, browser, order):
        refunds = {"paid": [], "refunding": [(PRICE, "sending")], "refunded": [(PRICE, "succeeded")]}
        return refunds[self.read_status(order)]

    def press(self, browser, order, key, page):
        return browser.post("/desk/", {"action": "refund", "_selected_action": [order.pk]})


def refund_in_the_admin(project):
    site = AdminSite()
    project.monkeypatch.setattr("django.contrib.admin.sites.site", site)
    project.add("models", SimpleNamespace(Order=Order))
    project.paste("admin", project.find_block(FORMS, "# shop/admin.py"), processor=make_sdk(project))
    # The example's URLs have the admin's other pages, which the list links to.
    admin = site.get_model_admin(Order)
    project.serve(admin.changelist_view, "desk/")
    return AdminDesk(RefundingProcessor(project.processor), model=Order, amount=PRICE, most_refunds=1, admin=admin)


# The tutorial and the example


def tutorial(project):
    processor = project.processor
    processor.paid, processor.failed = "succeeded", "declined"
    processor.present = lambda found: found[0] if found else None
    project.settings.PROCESSOR = processor.address
    del registry["payments.pay_order"]  # The example has one of that name.
    project.add("models", SimpleNamespace(Order=Order))
    for name in ("processor", "operations", "views"):
        project.paste(name, project.find_block(TUTORIAL, f"# payments/{name}.py"))
    project.serve(project.app.views.OrderViewSet.as_view({"post": "pay"}), ROUTE)
    options = {"token_field": "card", "cards": CARDS_WITHOUT_DEBITS, "warning_of_stale_saves": WARNING_IN_THE_TUTORIAL}
    return Shop(Processor(processor), model=Order, **options)


def make_bank_of_the_example(project):
    processor = project.processor
    processor.paid, processor.failed = "succeeded", "declined"
    processor.present = lambda found: {"charges": found}
    return Processor(processor)


def example_order(project):
    bank = make_bank_of_the_example(project)
    # The guide prints this very model.
    options = {"model": Order, "warning_of_stale_saves": WARNING_IN_THE_GUIDE}
    return Shop(bank, "/api/orders/{pk}/pay/", "card", cards=CARDS_WITHOUT_DEBITS, **options)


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

    def receive(self, seed):
        return CustomerWhoKeepsTheKey(self, seed)

    def place_order(self, owner):
        return AccountFactory(owner=owner, funds=0)

    def select_payables(self, account):
        return Order.objects.none()

    def list_rows(self, account):
        """The admin cannot change a card payment, and no other code has a reason to."""
        return [Account.objects.get(pk=account.pk), *Subscription.objects.all()]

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
        self.press(str(uuid4()), self.bank.make_token("good"))


@dataclass
class BillingShop(AccountShop):
    """To press is to save a card, and to run the month's billing."""

    has_orders: bool = False
    bill: Any = None

    def receive(self, seed):
        return Subscriber(self, seed)

    def place_order(self, owner):
        return SubscriptionFactory(account=super().place_order(owner), amount=PRICE).account

    def press(self, browser, account, key, token):
        Subscription.objects.update(card=token)
        ((_, outcome),) = self.bill("2026-12")
        if isinstance(outcome, Exception) and not isinstance(outcome, IdempotencyError):
            raise outcome
        return HttpResponse(status=outcome.status)

    def run_jobs(self):
        list(self.bill("2026-12"))

    def let_time_pass(self, duration):
        CardPayment.objects.update(created_at=F("created_at") - duration, settled_at=F("settled_at") - duration)
        if duration > timedelta(days=1):  # the example's retention
            IdempotencyKey.objects.filter(state="sealed").delete()


def example_billing(project):
    module = billing
    if project.release:
        project.monkeypatch.delitem(functions._functions, "payments.billing")
        code = project.read("example_project/payments/billing.py").replace("from .", "from example_project.payments.")
        module = project.paste("billing", code)
    return BillingShop(make_bank_of_the_example(project), bill=module.bill)


RECIPES = [
    any_processor,
    any_processor_with_void,
    method_of_a_model,
    form,
    refund_in_the_admin,
    tutorial,
    example_order,
    example_card_payment,
    example_top_up,
    example_billing,
]
FAILING = [
    (any_processor_that_checks_and_then_sets, None, MovedTwice),
    (any_processor_without_orders, "0.6.0", MovedTwice),
    (form_without_orders, "0.6.0", MovedTwice),
    (method_with_the_order_as_its_key, None, CannotTryAgain),
    (example_billing, "0.7.0", MovedTwice),
]
FAILING_WITH_STAFF = [
    (any_processor_that_always_reopens, None, Reopened),
    (any_processor_without_its_warning, None, (MovedTwice, LeftOpen)),
    (any_processor, "0.8.0", NobodyTold),
]
PLAYED = {
    (GUIDE, "shop.pay_order"),
    (CHECKOUT, "shop.pay_order"),
    (FORMS, "shop.pay_by_form"),
    (FORMS, "shop.refund_order"),
    (TUTORIAL, "payments.pay_order"),
}
