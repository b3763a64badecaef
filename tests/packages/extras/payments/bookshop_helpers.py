"""The example's shops with Stripe in this process, with the real SDK, which talks only to a stand-in."""

import json
from importlib import import_module
from importlib.resources import files

from django.contrib.auth.models import User
from django.test import Client

from django_idempotency.signatures import StripeSignature

SECRET = "whsec_for_tests"


def is_subscribed(event):
    receivers = files("example_project.bookshop").joinpath("receivers.py").read_text()
    return f'"{event["type"]}"' in receivers


class Shop:
    webhook_url = "/bookshop/events/"

    def __init__(self, stand_in):
        self.stripe = stand_in
        self.checkout = import_module("example_project.bookshop.checkout")
        self.user = User.objects.create(username="ann")
        self.browser = Client()
        self.browser.force_login(self.user)

    def submit(self, product="book"):
        return self.browser.post("/bookshop/", {"product": product, "_idempotency_key": "the-key-of-this-form"})

    def start(self, product="book"):
        """Submit the form, and return the only session that Stripe has."""
        response = self.submit(product)
        (session,) = self.stripe.all("checkout.session")
        assert (response.status_code, response["Location"]) == (303, session["url"])
        return session

    def deliver(self, events=None):
        """Deliver the given events, or else the new ones that the guide subscribes to."""
        for event in events or filter(is_subscribed, self.stripe.take_events()):
            body = json.dumps(event)
            headers = StripeSignature(SECRET).sign(body)
            assert Client().post(self.webhook_url, body, "application/json", headers=headers).status_code == 200
