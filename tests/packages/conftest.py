"""The example's shops with Stripe, for extras/ and djstripe/. The other folders run without Stripe's SDK."""

from importlib import import_module
from types import ModuleType
from unittest.mock import patch

import pytest
from django.test import override_settings
from django.urls import include, path


@pytest.fixture(scope="session")
def imported_shop():
    """Import the shops, and keep their operations out of the registry that other tests see."""
    from django_idempotency.recovery.sweeping import load_operations
    from tests.packages.extras.payments.bookshop_helpers import SECRET
    from tests.packages.extras.payments.checkout_stand_in import CheckoutStandIn

    with CheckoutStandIn() as server:
        account = {"STRIPE_API_KEY": "sk_test_none", "STRIPE_WEBHOOK_SECRET": SECRET, "STRIPE_URL": server.url}
        with patch.dict(load_operations()) as registry, override_settings(**account):
            import_module("example_project.bookshop.urls")
            import_module("example_project.storefront.urls")
            apps = ("bookshop.", "shop.refund", "shop.charge_saved_card")
            operations = {name: each for name, each in registry.items() if name.startswith(apps)}
        yield server, operations


@pytest.fixture
def shop(committed, imported_shop, settings, monkeypatch):
    import stripe

    from django_idempotency.recovery.sweeping import load_operations
    from tests.packages.extras.payments.bookshop_helpers import Shop

    server, operations = imported_shop
    server.reset()
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    monkeypatch.setattr(stripe, "api_base", server.url)  # for dj-stripe
    urls = ModuleType("bookshop_urls")
    urls.urlpatterns = [
        path("", include("example_project.urls")),
        path("bookshop/", include("example_project.bookshop.urls")),
        path("shop/", include("example_project.storefront.urls")),
    ]
    settings.ROOT_URLCONF = urls
    settings.STRIPE_API_KEY = "sk_test_none"  # Only now, or example_project.urls would include the shops too.
    with patch.dict(load_operations(), operations):
        yield Shop(server)
