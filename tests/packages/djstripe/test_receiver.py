"""The receiver of the Checkout guide, behind the webhook view of dj-stripe."""

from datetime import UTC, datetime
from importlib import import_module
from unittest.mock import patch

import pytest
from django.urls import include, path
from djstripe.models import Event, Session, WebhookEndpoint

from example_project.bookshop.models import Order, Payment, Shipment
from tests.packages.extras.payments.bookshop_helpers import SECRET


@pytest.fixture(autouse=True)
def endpoint(shop, settings):
    import_module("example_project.bookshop.receivers")
    settings.ROOT_URLCONF.urlpatterns.append(path("stripe/", include("djstripe.urls")))
    endpoint = WebhookEndpoint.objects.create(id="we_1", secret=SECRET, enabled_events=["*"], livemode=False)
    shop.webhook_url = f"/stripe/webhook/{endpoint.djstripe_uuid}/"


def test_djstripe_fulfils_a_delayed_payment_once(shop):
    session = shop.start()
    shop.stripe.complete(session, "unpaid")
    shop.deliver()
    assert Order.objects.get().status == "paying"
    for _ in range(2):
        shop.stripe.change(session, "async_payment_succeeded", payment_status="paid")
    shop.deliver()
    assert Shipment.objects.get().order.payment.session == Session.objects.get().id


def test_djstripe_fulfils_on_redelivery_after_the_receiver_has_failed(shop):
    shop.stripe.complete(shop.start())
    failure = RuntimeError("disk full")
    with patch.object(Shipment, "save", side_effect=failure), pytest.raises(RuntimeError, match="disk full"):
        shop.deliver(shop.stripe.events)
    shop.deliver()
    assert Shipment.objects.count() == 1


def test_djstripe_extends_a_subscription_by_an_invoice_with_two_event_ids(shop):
    shop.start("club")
    end = datetime(2027, 2, 1, tzinfo=UTC)
    shop.stripe.change(shop.stripe.pay_invoice("subscription_cycle", (2000, end)), "paid")
    shop.deliver()
    assert Event.objects.filter(type="invoice.paid").count() == 2
    assert Payment.objects.get().paid_until == end


def test_djstripe_reopens_an_order_whose_debit_has_failed(shop):
    session = shop.start()
    shop.stripe.complete(session, "unpaid")
    shop.stripe.end_debit(session, succeeds=False)
    shop.deliver()
    assert Order.objects.get().status == "open"


def test_djstripe_reports_a_dispute(shop, caplog):
    session = shop.start()
    shop.stripe.complete(session)
    dispute = shop.stripe.dispute(shop.stripe.objects[session["payment_intent"]])
    dispute["balance_transactions"] = []  # dj-stripe retrieves the dispute, and needs this field.
    shop.deliver()
    assert f"The payment {session['payment_intent']} is disputed" in caplog.text
