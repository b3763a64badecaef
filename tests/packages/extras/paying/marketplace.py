"""The routes of the example's marketplace."""

from dataclasses import dataclass
from datetime import timedelta
from uuid import uuid4

from django.db.models import F

from django_idempotency.storage import store_for
from django_idempotency.storage.ages import claims_in_flight, needs_review
from django_idempotency.stripe.outcomes import KEY
from example_project.marketplace.models import Order, Payment, Refund
from example_project.marketplace.tasks import check_payments
from tests.packages.extras.released_marketplace import CHECKOUT, declare_operations_of
from tests.support.repository.releases import RELEASES

from . import banks
from .customer import Customer
from .shop import PRICE, RefundDesk, Shop
from .visit import LeftOpen, MovedTwice, log_in

WEBHOOK = "/marketplace/events/"
CARDS = ("good", "declined", "slow", "3ds", "3ds", "app")
MODELS = "example_project/marketplace/models.py"
WARNING_FOR_ORDERS = (MODELS, "Other code must not call ``save()``")
WARNING_FOR_PAYMENTS = (MODELS, "A ``save()`` of an old copy could hide a charge, or allow a second refund.")


def post(browser, path, key, **body):
    return browser.post(f"/marketplace/{path}", body, "application/json", headers={"Idempotency-Key": key})


@dataclass
class Marketplace(Shop):
    webhook: str = WEBHOOK
    warning_of_stale_saves: tuple = WARNING_FOR_PAYMENTS

    def run_jobs(self):
        check_payments()

    def let_time_pass(self, duration):
        Payment.objects.update(created_at=F("created_at") - duration, refunding_since=F("refunding_since") - duration)
        Refund.objects.update(created_at=F("created_at") - duration)

    def check_books(self, order):
        """Two days later, the job has ended every intent, and the books have each one as Stripe has it."""
        self.let_time_pass(timedelta(days=2))
        self.run_jobs()
        if self.bank.list_open() or Payment.objects.exclude(refunding_since=None).exists():
            raise LeftOpen(self.bank.list_open())
        for kind, rows in [
            ("payment_intent", Payment.objects.exclude(intent=None).values_list("intent", "status")),
            ("refund", Refund.objects.values_list("id", "status")),
        ]:
            assert dict(rows) == {each["id"]: each["status"] for each in self.bank.server.all(kind)}
        assert not Payment.objects.filter(intent=None).exclude(status="failed").exists()


class CustomerWithoutOrder(Customer):
    """Each key is a payment of its own, so this customer takes a new key only after a 402."""

    pays_in_two_tabs = False

    def __init__(self, shop, seed):
        super().__init__(shop, seed)
        self.declined_keys = set()

    def is_declined(self):
        key, _ = self.sent[-1]
        return key in self.declined_keys

    def fill_in_form(self):
        if not self.sent or self.is_declined():
            return super().fill_in_form()
        return self.sent[-1]

    def press(self, key, content):
        response = super().press(key, content)
        if response.status_code == 402:
            self.declined_keys.add(key)
        return response

    def pay_at_last(self):
        if not self.is_declined():  # After a 202 no 402 follows, so the customer waits until the payment has ended.
            self.leave_for_good()
        if not self.bank.list_amounts():
            super().pay_at_last()


class Tips(Marketplace):
    def receive(self, seed):
        return CustomerWithoutOrder(self, seed)

    def place_order(self, owner):
        return None

    def select_payables(self, order):
        return Order.objects.none()

    def read_price(self, order):
        return PRICE

    def read_status(self, order):
        if Payment.objects.filter(status="succeeded", refunds=None).exists():
            return "paid"
        is_open = Payment.objects.filter(status__in=["reserved", "requires_action", "processing"]).exists()
        return "paying" if is_open else "open"

    def press(self, browser, order, key, token):
        return post(browser, "payments/", key, amount=PRICE, token=token)


class BankOfPurchases(banks.Stripe):
    def list_amounts(self):
        """Leave out the charges that the shop has undone. `Purchases.check_books` follows their refunds."""
        intents = self.server.all("payment_intent", status="succeeded")
        return [each["amount"] for each in intents if not self.server.all("refund", payment_intent=each["id"])]


class Buyer(CustomerWithoutOrder):
    def list_actions(self):
        return super().list_actions() | {self.bank.approve_in_the_app: 3, self.let_the_bank_take_its_time: 1}

    def let_the_bank_take_its_time(self):
        """The buyer approves in the app, and the payment is processing."""
        for intent in self.bank.server.list_approvals():
            self.bank.server.advance(intent, "processing")

    def decide_reviews(self):
        """If Stripe has never made the refund that undoes a charge, the person makes it in the dashboard."""
        for record_id in claims_in_flight("default").filter(needs_review()).values_list("pk", flat=True):
            progress = store_for("default").find(record_id).progress
            call = progress.open_call
            if call.name == "undo" and self.bank.look_up(call.key).declined:
                intent_id = progress.step("charge").result["id"]
                self.bank.server.create_refund({"payment_intent": intent_id, "metadata": {KEY: call.key}})
        super().decide_reviews()


class Purchases(Tips):
    def receive(self, seed):
        return Buyer(self, seed)

    def press(self, browser, order, key, token):
        if token == "closed seller":
            return post(browser, "purchases/", key, amount=PRICE, token="card", seller="acct_closed")
        return post(browser, "purchases/", key, amount=PRICE, token=token, seller="acct_open")

    def check_books(self, order):
        """Each charge has its transfer or its refund, once staff have repeated the refunds that have failed."""
        for refund in Refund.objects.filter(status="failed"):
            path = f"payments/{refund.payment_id}/refunds/"
            post(log_in("staff", is_staff=True), path, str(uuid4()), amount=refund.amount)
        self.bank.settle(succeeds=True)
        super().check_books(order)

        server = self.bank.server
        for intent in server.all("payment_intent"):
            payment = Payment.objects.get(intent=intent["id"])
            transfers = [each for each in server.all("transfer") if each["metadata"]["payment"] == payment.pk]
            refunds = server.all("refund", payment_intent=intent["id"], status="succeeded")
            passed_on = [each["amount"] for each in transfers + refunds]
            if intent["status"] == "succeeded" and not passed_on:
                raise LeftOpen(intent["id"])
            assert passed_on == ([PRICE] if intent["status"] == "succeeded" else [])
            assert payment.transfer == (transfers[0]["id"] if transfers else "")


class Refunds(Marketplace, RefundDesk):
    def place_order(self, owner):
        _, intent = self.bank.server.create_payment_intent({"amount": 5000, "metadata": {}})
        self.bank.server.confirm(intent, "card")
        return Payment.objects.create(pk=uuid4(), owner=owner, amount=5000, status="succeeded", intent=intent["id"])

    def read_page(self, browser, payment):
        return list(payment.refunds.values_list("amount", "status"))

    def press(self, browser, payment, key, page):
        return post(browser, f"payments/{payment.pk}/refunds/", key, amount=self.amount, seen=len(page))


class RefundsWithoutSeen(Refunds):
    def press(self, browser, payment, key, page):
        return post(browser, f"payments/{payment.pk}/refunds/", key, amount=self.amount)


def set_up(project):
    project.settings.STRIPE_API_KEY = "sk_test_none"
    if project.release == "0.7.0":
        for name, operation in declare_operations_of(RELEASES["0.7.0"], project.stripe).items():
            project.monkeypatch.setattr(f"{CHECKOUT}.{name}", operation)


def marketplace_order(project):
    set_up(project)
    has_orders = project.release != "0.6.0"  # Its guide paid an order by the route that has none.
    url = "/marketplace/orders/{pk}/pay/" if has_orders else "/marketplace/payments/"
    options = {"cards": CARDS, "has_orders": has_orders, "warning_of_stale_saves": WARNING_FOR_ORDERS}
    return Marketplace(banks.Stripe(project.stripe), url, **options)


def marketplace_payment(project):
    set_up(project)
    return Tips(banks.Stripe(project.stripe), cards=CARDS, has_orders=False)


def marketplace_purchase(project):
    set_up(project)
    cards = ("good", "closed seller", "declined", "slow", "3ds", "app", "app", "app")
    return Purchases(BankOfPurchases(project.stripe), cards=cards, has_orders=False)


def marketplace_refund(project):
    set_up(project)
    return Refunds(banks.Stripe(project.stripe))


def marketplace_refund_without_seen(project):
    set_up(project)
    return RefundsWithoutSeen(banks.Stripe(project.stripe))


RECIPES = [marketplace_order, marketplace_payment, marketplace_purchase, marketplace_refund]
FAILING = [
    (marketplace_order, "0.6.0", MovedTwice),
    # After its 402 the buyer approves in the app. That is a second charge, or one without a transfer.
    (marketplace_purchase, "0.7.0", (MovedTwice, LeftOpen)),
    (marketplace_refund_without_seen, None, MovedTwice),
]
PLAYED = set()
