"""The ways from an order to the record of its payment, as the guide for support describes them."""

import pytest
from django.urls import reverse

from django_idempotency.models import IdempotencyKey

from .runbook_helpers import sweep_later

pytestmark = [pytest.mark.wide, pytest.mark.usefixtures("committed_on_server")]


def test_the_owner_of_an_order_finds_its_payment_and_the_attempt_does_so_only_while_unfinished(shop, admin_client):
    def finds(**query):
        page = admin_client.get(reverse("admin:django_idempotency_idempotencykey_find"), query)
        return str(IdempotencyKey.objects.get().pk) in page.get("Location", page.content.decode())

    order = shop.order
    shop.bank.faults = ["lost answer"]
    assert shop.pay() == 503
    order.refresh_from_db()
    assert finds(customer=order.owner.get_username())
    assert finds(key=order.payment.attempt)
    assert not finds(key=str(order.pk))

    sweep_later()
    order.refresh_from_db()
    assert order.status == "paid"
    assert finds(customer=order.owner.get_username())
    assert not finds(key=order.payment.attempt)
    assert not finds(key=order.payment.charge)
