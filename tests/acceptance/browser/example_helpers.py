"""A server with every app of the example, and rows for it."""

from contextlib import contextmanager
from itertools import count

from example_project.bookshop import models as bookshop
from example_project.payments.factories import OrderFactory
from example_project.payouts import models as payouts
from example_project.storefront import models as storefront
from tests.support.processes.browser import browsing
from tests.support.processes.servers import served

PRICE = 20_00

ids = count(1_960_000)
"""Each has 96 in it, and none is 96."""


@contextmanager
def browse_example(bank, stripe, tmp_path_factory):
    environment = {
        "DJANGO_SETTINGS_MODULE": "tests.support.sites.example_walk_settings",
        "IDEMPOTENCY_MAX_WAIT": "30",
        "PROCESSOR_URL": bank.url,
        "BANK_URL": bank.url,
        "STRIPE_API_KEY": "sk_test_none",
        "STRIPE_WEBHOOK_SECRET": "whsec_for_tests",
        "STRIPE_URL": stripe.url,
        "XDG_CONFIG_HOME": str(tmp_path_factory.mktemp("stripe")),  # The SDK writes an id for its telemetry there.
        "no_proxy": "127.0.0.1",
    }
    with (
        served(environment, workers=1, threads=32) as api,
        browsing(api.url, tmp_path_factory.mktemp("profile")) as opened,
    ):
        yield opened


def add_unpaid(app, user):
    """Return a new order or payout."""
    if app == "payments":
        return OrderFactory(owner=user, amount=PRICE)
    if app == "bookshop":
        return bookshop.Order.objects.create(pk=f"{next(ids)}".ljust(32, "a"), owner=user, product="book", amount=PRICE)
    if app == "storefront":
        return storefront.Order.objects.create(pk=next(ids), owner=user, items=[], amount=PRICE)
    run = payouts.Run.objects.create(name=f"royalties-of-all-authors-{next(ids)}")
    return payouts.Payout.objects.create(run=run, payee=payouts.Payee.objects.create(pk=next(ids)), amount=PRICE)
