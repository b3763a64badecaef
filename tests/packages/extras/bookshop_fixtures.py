"""The example's shops with Stripe in this process, with the real SDK, which talks only to a stand-in."""

import json
from importlib import import_module
from importlib.resources import files
from types import ModuleType
from unittest.mock import patch

import pytest
import stripe
from django.contrib.auth.models import User
from django.test import Client, override_settings
from django.urls import include, path

from django_idempotency.recovery.sweeping import load_operations
from django_idempotency.signatures import StripeSignature

from .checkout_stand_in import CheckoutStandIn

SECRET = "whsec_for_tests"


@pytest.fixture(scope="session")
def imported_shop():
    """Import the shops, and keep their operations out of the registry that other tests see."""
    with CheckoutStandIn() as server:
        account = {"STRIPE_API_KEY": "sk_test_none", "STRIPE_WEBHOOK_SECRET": SECRET, "STRIPE_URL": server.url}
        with patch.dict(load_operations()) as registry, override_settings(**account):
            import_module("example_project.bookshop.urls")
            import_module("example_project.marketplace.urls")
            import_module("example_project.storefront.urls")
            apps = ("bookshop.", "marketplace.", "shop.refund", "shop.collect", "shop.charge_saved_card")
            operations = {name: each for name, each in registry.items() if name.startswith(apps)}
        yield server, operations


@pytest.fixture
def shop(committed, imported_shop, settings, monkeypatch):
    server, operations = imported_shop
    server.reset()
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    monkeypatch.setattr(stripe, "api_base", server.url)  # for dj-stripe
    urls = ModuleType("bookshop_urls")
    urls.urlpatterns = [
        path("", include("example_project.urls")),
        path("bookshop/", include("example_project.bookshop.urls")),
        path("marketplace/", include("example_project.marketplace.urls")),
        path("shop/", include("example_project.storefront.urls")),
    ]
    settings.ROOT_URLCONF = urls
    with patch.dict(load_operations(), operations):
        yield Shop(server)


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
