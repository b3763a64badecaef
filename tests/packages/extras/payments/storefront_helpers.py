"""A customer of the example's storefront."""

from datetime import date, timedelta
from uuid import uuid4

from django.contrib.auth.models import User
from django.db.models import F

from example_project.storefront.models import Payment, Refund
from tests.packages.extras.payments.paying.shop import add_in_the_admin
from tests.packages.extras.payments.paying.storefront import load, run_task
from tests.support.repository.walkthrough import REPOSITORY


class Store:
    def __init__(self, shop):
        self.shop, self.stripe, self.browser = shop, shop.stripe, shop.browser
        shop.webhook_url = "/shop/events/"
        User.objects.update(is_staff=True, email="ann@example.com")
        self.pk = self.browser.post("/shop/orders/", {"items": ["tea"] * 5}, "application/json").json()["id"]
        self.url = f"/shop/orders/{self.pk}/"

    def pay(self, method=None, amount=5000):
        response = self.browser.post(f"{self.url}pay/", {"amount": amount}, "application/json")
        if method:
            (intent,) = self.stripe.all("payment_intent", client_secret=response.json()["client_secret"])
            self.stripe.confirm(intent, method)
        return response.status_code

    def change(self, *items):
        return self.browser.put(self.url, {"items": items}, "application/json").status_code

    def show(self):
        body = self.browser.get(self.url).json()
        return body["status"], body["payment"]

    def book_transfer(self, euros="50"):
        return add_in_the_admin(Payment, order=self.pk, received_amount=euros)

    def refund(self, total, key=None):
        body, headers = {"total": total}, {"Idempotency-Key": key or str(uuid4())}
        return self.browser.post(f"{self.url}refunds/", body, "application/json", headers=headers).status_code

    def charge(self, card, day=1):
        arguments = {"order_id": self.pk, "day": date(2027, 1, day), "customer": "cus_1", "card": card}
        return run_task(load("saved_cards").charge_saved_card, **arguments).status_code

    def deliver(self):
        """Deliver the events that the guide subscribes to, the newest first."""
        page = REPOSITORY.joinpath("docs/how-to/stripe.md").read_text("utf-8")
        subscribed = page.partition("snapshot events:")[2].partition("Then make")[0]
        events = [event for event in self.stripe.take_events() if f"`{event['type']}`" in subscribed]
        assert events
        self.shop.deliver(events[::-1])

    def run_jobs(self, after_days=0):
        Payment.objects.update(tried_at=F("tried_at") - timedelta(days=after_days))
        Refund.objects.update(created_at=F("created_at") - timedelta(days=after_days))
        load("jobs").check_payments()
        load("jobs").check_reversals()

    @property
    def intents(self):
        return [intent["status"] for intent in self.stripe.all("payment_intent")]

    @property
    def intent(self):
        return self.stripe.all("payment_intent")[-1]


def list_refunds():
    return list(Refund.objects.order_by("created_at").values_list("amount", "status"))
